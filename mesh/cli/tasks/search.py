"""The command `tasks`, which lists and searches the tasks of the mesh, a page at a time."""

import time
from typing import Annotated, Any

import typer

from mesh.cli.inputs.arguments import tags_given
from mesh.cli.tasks.tasks import STATES, age
from mesh.cli.terminal.local_peers import LISTED_LIMIT, TaskListing
from mesh.cli.terminal.options import LARGEST, DirOption, JsonOption
from mesh.cli.terminal.output import USAGE, fail, fail_refused, print_json, print_table, say

PAGE = 50
"""How many tasks are listed by default."""
LONG_PAGE = 1000
"""How many tasks `--all` requests at a time by default."""
WHEN = "a time such as 2027-01-31T08:00, or how long ago, such as 15m or 7d"


def tasks(
    state: Annotated[
        list[str] | None,
        typer.Option("--state", help="List only tasks in this state. Can be repeated."),
    ] = None,
    skill: Annotated[
        str | None, typer.Option("--skill", help="List only tasks of this skill.")
    ] = None,
    key: Annotated[
        str | None, typer.Option("--key", help="List only the task with this idempotency key.")
    ] = None,
    tag: Annotated[
        list[str] | None,
        typer.Option(
            "--tag",
            metavar="NAME=VALUE",
            help="List only tasks with this tag. If it is repeated, all tags must match.",
        ),
    ] = None,
    principal: Annotated[
        str | None, typer.Option("--principal", help="List only tasks of this principal.")
    ] = None,
    actor: Annotated[
        tuple[str, str] | None,
        typer.Option("--actor", metavar="TYPE KEY", help="List only the turns of this actor."),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option("--since", metavar="WHEN", help=f"List only tasks accepted since {WHEN}."),
    ] = None,
    until: Annotated[
        str | None,
        typer.Option("--until", metavar="WHEN", help="List only tasks accepted before this time."),
    ] = None,
    text: Annotated[
        str | None,
        typer.Option("--text", help="List only tasks that contain this text, ignoring case."),
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option(
            "--limit",
            min=1,
            max=LISTED_LIMIT,
            help=f"The most tasks on one page. Defaults to {PAGE}.",
        ),
    ] = None,
    before: Annotated[
        str | None,
        typer.Option(
            "--before", metavar="CURSOR", help="Continue at the cursor that the last page printed."
        ),
    ] = None,
    every: Annotated[bool, typer.Option("--all", help="List all pages.")] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """List or search the tasks of the mesh, newest first, from all partitions.

    A task must match all the filters that you give. If there may be more tasks than were listed,
    a line on stderr says how to continue. With --all, exits with status 4 if a partition or a live
    peer does not answer, because its tasks are missing.

    Notes:
        Partitions without a leader, and peers that did not answer within 2 s, are named on stderr.
        A peer that has been declared dead is not named, although the list lacks the tasks that
        it has not replicated.

        A text search leaves out values over 64 KiB, and the inputs over 4 KiB of ended tasks other
        than workflows and dead letters. It leaves out all values of a skill that marks anything as
        `Sensitive` or whose schemas the leader does not know, and of a task that has inherited a
        sensitive value. It does find a value that a client passed to a skill without the mark.

        --json prints lines with the keys of `task` except `"result"`.
    """
    from mesh.local.requests.task_search import selection

    for word in state or []:
        if word not in STATES:
            raise typer.BadParameter(f"{word!r} is not a state; choose from {', '.join(STATES)}")
    try:
        only = selection(
            skill=skill, key=key, tags=tags_given(tag), principal=principal, text=text,
            since=_moment(since, "--since"), until=_moment(until, "--until"), before=before,
            actor=actor,
        )  # fmt: skip
    except ValueError as error:
        fail(str(error), USAGE)
    limit = limit or (LONG_PAGE if every else PAGE)
    rows: list[dict[str, Any]] = []
    listing = TaskListing(folder, {"states": state or [], "limit": limit, "only": only})
    for page in listing.pages():
        for row in page:
            (print_json if as_json else rows.append)(row)
        if not every:
            break
    if not as_json:
        _print_rows(rows)
    if page.next is not None:
        why = "there are more tasks"
        if page.is_cut_short:
            why = "the search ran out of time, and older tasks were not searched"
        say(f"mesh: {why}: add `--before {page.next}` to continue, or `--all` for all pages")
    if every and listing.unanswered:
        fail_refused("Unavailable", "the list is incomplete")


def _moment(given: str | None, option: str) -> str | float | None:
    """Returns the time that an option names, as ISO 8601 text or as seconds since 1970."""
    from mesh.local.options import moment_of
    from mesh.local.parsing.durations import seconds_of

    if given is None:
        return None
    try:
        return moment_of(option, given)
    except ValueError:
        pass
    try:
        seconds = seconds_of(given)
    except ValueError:
        raise typer.BadParameter(f"{given!r} is not {WHEN}", param_hint=option) from None
    # No duration is this long, so it is a time as --json prints it.
    return seconds if seconds > LARGEST else time.time() - seconds


def _print_rows(rows: list[dict[str, Any]]) -> None:
    for row in rows:
        row["age"] = age(row.get("accepted"))
        row["at"] = row.get("peer") or row["producer"]
        row["tags"] = " ".join(f"{name}={value}" for name, value in row.get("tags", {}).items())
        row["actor"] = " ".join((row.get("actor") or {}).values())
    columns = ["task", "state", "skill", "attempts", "at", "custodian", "age"]
    if any(row.get("reason") for row in rows):
        columns.insert(2, "reason")
    columns += [column for column in ("actor", "tags") if any(row[column] for row in rows)]
    print_table(rows, columns)
