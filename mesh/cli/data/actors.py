"""The commands that list, show and delete actors."""

import shlex
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from mesh.cli.tasks.tasks import age
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import (
    USAGE,
    fail,
    fail_refused,
    json_text,
    line_of,
    print_json,
    print_line,
    print_table,
    say,
)
from mesh.cli.terminal.target import connect
from mesh.definitions.quantities import size_text

PAGE, LONG_PAGE = 100, 1000
"""How many actors are listed by default, and how many `--all` requests at a time."""
TypeArgument = Annotated[str, typer.Argument(metavar="TYPE", help="The actor's type.")]
KeyArgument = Annotated[str, typer.Argument(metavar="KEY", help="The actor's key.")]


def ls(
    kind: Annotated[str, typer.Argument(metavar="[TYPE]", help="List only this type.")] = "",
    limit: Annotated[
        int | None,
        typer.Option(
            "--limit",
            min=1,
            max=LONG_PAGE,
            help=f"The most actors on one page. Defaults to {PAGE}.",
        ),
    ] = None,
    after: Annotated[
        str | None,
        typer.Option(
            "--after", metavar="CURSOR", help="Continue at the cursor that the last page printed."
        ),
    ] = None,
    every: Annotated[bool, typer.Option("--all", help="List all pages.")] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """List the actors that have memory or unfinished turns, sorted by type and key.

    Partitions that did not answer are named on stderr. With --all, the exit status is then 4.

    Notes:
        --json prints lines of `{"actor", "key", "busy", "queued", "space", "holder", "released",
        "bytes", "used", "expire", "expires"}`.

        `busy` is true while a turn, the `holder`, has the key. `queued` and `released` count the
        other unfinished turns. `bytes` is the size of the memory, and `expire` is how many seconds
        the actor may be idle. `used` and `expires` are in seconds since 1970.
    """
    limit = limit or (LONG_PAGE if every else PAGE)
    with connect(folder) as client:
        while True:
            try:
                page = client.actors(kind, limit=limit, after=after)
            except ValueError as error:
                fail(str(error), USAGE)
            _print_page(page, as_json)
            after = page.next
            if after is None or not every:
                break
    if after is not None:
        say(f"mesh: there are more actors: add `--after {after}` to continue, or `--all`")
    if page.unanswered:
        missing = f"the list is incomplete, because {', '.join(page.unanswered)} did not answer"
        if every:
            fail_refused("Unavailable", missing)
        say(f"mesh: {missing}")


def _print_page(page: list[dict[str, Any]], as_json: bool) -> None:
    if as_json:
        for row in page:
            print_json(row)
        return
    rows = [
        row
        | {"busy": "yes" if row["busy"] else "no", "used": f"{age(row['used'])} ago"}
        | {"memory": size_text(row["bytes"])}
        for row in page
    ]
    print_table(rows, ["actor", "key", "busy", "queued", "memory", "used"])


def show(
    kind: TypeArgument,
    key: KeyArgument,
    after: Annotated[
        str,
        typer.Option("--after", metavar="NAME", help="Show the memory that follows this name."),
    ] = "",
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show an actor's turns, its expiry and a preview of its memory.

    Sensitive values are masked. Exits with status 1 if there is no such actor.

    Notes:
        --json prints the keys of `actors`, and `"partition"`, `"queue"` (ids), `"next"` (for
        --after, or null) and `"memory"`: a list of `{"name", "kind": "value", "bytes", "value"}`
        and `{"name", "kind": "list", "bytes", "length", "tail"}`.
    """
    with connect(folder) as client:
        actor = client.actor(kind, key, after=after)
    if as_json:
        print_json(actor)
        return
    print(*map(line_of, (*_state_lines(actor), *_memory_lines(actor))), sep="\n")
    if actor["next"] is not None:
        say(line_of(f"mesh: there are more names: add `--after {shlex.quote(actor['next'])}`"))


def _state_lines(actor: dict[str, Any]) -> Iterator[str]:
    yield f"{_name(actor)}, in partition {actor['partition']}, used {age(actor['used'])} ago"
    yield f"busy with task {actor['holder']}" if actor["busy"] else "no turn holds its key"
    if actor["queued"]:
        yield f"queued turns: {actor['queued']}"
        yield from (f"  {task}" for task in actor["queue"])
        if more := actor["queued"] - len(actor["queue"]):
            yield f"  and {more} more"
    if actor["released"]:
        yield f"unfinished turns that have released the key: {actor['released']}"
    if actor["expires"]:
        when = datetime.fromtimestamp(actor["expires"], UTC).astimezone()
        yield f"expires at {when:%Y-%m-%d %H:%M:%S %Z}, unless a turn arrives"
    else:
        yield "expires only once it is idle" if actor["expire"] else "does not expire"


def _memory_lines(actor: dict[str, Any]) -> Iterator[str]:
    yield f"memory: {size_text(actor['bytes'])}"
    for entry in actor["memory"]:
        if entry["kind"] == "value":
            yield f"  {entry['name']} = {json_text(entry['value'])}"
            continue
        yield f"  {entry['name']}: a list of length {entry['length']:,}"
        for index, item in enumerate(entry["tail"], entry["length"] - len(entry["tail"])):
            yield f"    [{index}] {json_text(item)}"


def rm(
    kind: TypeArgument,
    key: KeyArgument,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before deleting.")] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Delete an actor's memory from all replicas. This cannot be undone.

    On a terminal this asks first, unless you pass --yes. Exits with status 1 if there is no such
    actor, or if it has unfinished turns.

    Notes:
        --json prints the keys of `actors`, before the deletion.
    """
    with connect(folder) as client:
        if sys.stdin.isatty() and not yes:
            actor = client.actor(kind, key)
            question = f"Delete {_name(actor)} and its {size_text(actor['bytes'])} of memory?"
            if not typer.confirm(f"{question} This cannot be undone.", err=True):
                fail("nothing was deleted")
        actor = client.delete_actor(kind, key)
    if as_json:
        print_json(actor)
    else:
        print_line(f"deleted {_name(actor)}")
    say(
        "its turns still contain what they read and wrote: "
        f"`mesh tasks --actor {_name(actor)}` lists them, and `mesh erase` erases them"
    )


def _name(actor: dict[str, Any]) -> str:
    return line_of(shlex.join((actor["actor"], actor["key"])))
