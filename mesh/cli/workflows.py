"""The verbs for work that goes on where it was: workflows, send."""

from typing import Annotated

import typer

from mesh.cli.inputs import value_given
from mesh.cli.local_peers import LISTED_LIMIT, tasks_of_all
from mesh.cli.options import DirOption, JsonOption
from mesh.cli.output import fail_refused, print_json, print_table
from mesh.cli.stories import size
from mesh.cli.tasks import STATES, TaskArgument, age

KEYS = ("task", "skill", "version", "state", "waits_for", "steps", "custodian", "steps_bytes")


def workflows(
    state: Annotated[
        list[str] | None, typer.Option("--state", help="Only those in this state; may repeat.")
    ] = None,
    limit: Annotated[
        int, typer.Option("--limit", min=1, max=LISTED_LIMIT, help="At most so many, newest first.")
    ] = 50,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """List the workflows of the mesh, whichever peer keeps them, and what each waits for."""
    for word in state or []:
        if word not in STATES:
            raise typer.BadParameter(f"{word!r} is no state; there are {', '.join(STATES)}")
    wanted = {"states": state or [], "limit": limit, "workflows": True}
    # Peers of an earlier release tell all tasks, none of them a workflow.
    rows = [row for row in tasks_of_all(folder, wanted) if row.get("workflow")][:limit]
    for row in rows:
        row["skill"], _, row["version"] = row["skill"].rpartition("@")
    if as_json:
        for row in rows:
            print_json({key: row[key] for key in KEYS})
        return
    for row in rows:
        row["age"], row["history"] = age(row["accepted"]), size(row["steps_bytes"])
    columns = ["task", "skill", "version", "state", "steps", "history", "age", "waits_for"]
    print_table(rows, columns)


def send(
    task_id: TaskArgument,
    name: Annotated[str, typer.Argument(metavar="NAME", help="What the workflow receives it by.")],
    value: Annotated[
        str, typer.Argument(metavar="VALUE", help="The message, as text; - reads it from stdin.")
    ],
    parse: Annotated[bool, typer.Option("--parse", help="The message is JSON.")] = False,
    key: Annotated[
        str | None, typer.Option("--key", help="Idempotency key: it is delivered once.")
    ] = None,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Send a message to a workflow, which has it by `ctx.receive(name)`.

    It is kept until the workflow asks for it. Exit status 1 where that has ended.
    """
    from mesh.client import Client, Refused

    given = value_given(value, parse)
    with Client(dir=folder) as client:
        try:
            client.options(key=key).send(task_id, name, given)
        except Refused as error:
            fail_refused(error.kind, error.message)
    if as_json:
        print_json({"task": task_id, "name": name})
    else:
        print("sent")
