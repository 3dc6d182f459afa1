"""The verbs for work that comes again: schedule add, ls, rm."""

from typing import Annotated, Any

import typer

from mesh.cli.budgets import BudgetOption, PrincipalOption, budget_given
from mesh.cli.inputs import parse_inputs
from mesh.cli.local_peers import tasks_of_all
from mesh.cli.options import DirOption, JsonOption
from mesh.cli.output import USAGE, fail, print_json, print_table, print_value
from mesh.cli.work import (
    DeadlineOption,
    ExclusiveOption,
    InputsArgument,
    RequiresOption,
    RetriesOption,
    SkillArgument,
    TimeoutOption,
    exclusive_of,
    with_options,
)


def add(
    cron: Annotated[str, typer.Argument(metavar="CRON", help='When, such as "0 8 * * 1-5".')],
    skill: SkillArgument,
    inputs: InputsArgument = None,
    zone: Annotated[str, typer.Option("--zone", help="Such as Europe/Berlin.")] = "UTC",
    name: Annotated[str, typer.Option("--name", help="The skill's, if nothing is said.")] = "",
    missed: Annotated[
        str, typer.Option("--missed", help="Of times that it missed, make up: once, all or skip.")
    ] = "once",
    timeout: TimeoutOption = None,
    deadline: DeadlineOption = None,
    retries: RetriesOption = None,
    requires: RequiresOption = None,
    exclusive: ExclusiveOption = None,
    budget: BudgetOption = None,
    principal: PrincipalOption = None,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Submit a task at each time that a cron expression names."""
    from mesh.client import Client

    values, limits = parse_inputs(inputs or []), budget_given(budget)
    with Client(dir=folder) as client:
        view = with_options(
            client, timeout=timeout, deadline=deadline, retries=retries, requires=requires,
            exclusive=exclusive_of(exclusive), budget=limits, principal=principal,
        )  # fmt: skip
        try:
            row = view.schedule(cron, skill, values, name=name, zone=zone, missed=missed)
        except ValueError as error:
            fail(str(error), USAGE)
    if as_json:
        print_json(row)
    else:
        print_value(f"{row['name']}: next on {_next(row)}")


def ls(folder: DirOption = None, as_json: JsonOption = False) -> None:
    """List the schedules of the mesh, whichever peer keeps them."""
    from mesh.local.schedules import LISTED, schedule_row

    rows = [schedule_row(task) for task in tasks_of_all(folder, LISTED) if task.get("schedule")]
    rows.sort(key=lambda row: row["name"])
    if as_json:
        for row in rows:
            print_json(row)
        return
    columns = ["name", "cron", "zone", "skill", "missed", "fired", "next", "waits_for"]
    print_table([{**row, "next": _next(row)} for row in rows], columns)


def rm(
    name: Annotated[str, typer.Argument(metavar="NAME", help="As `mesh schedule ls` shows it.")],
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Remove a schedule; tasks that it has submitted go on."""
    from mesh.client import Client

    with Client(dir=folder) as client:
        client.unschedule(name)
    if as_json:
        print_json({"name": name, "next": None})
    else:
        print_value(f"{name}: removed")


def _next(row: dict[str, Any]) -> str:
    """When a schedule fires next, in its own zone."""
    from datetime import datetime
    from zoneinfo import ZoneInfo

    if row["next"] is None:
        return "-"
    return f"{datetime.fromtimestamp(row['next'], ZoneInfo(row['zone'])):%a %Y-%m-%d %H:%M:%S %Z}"
