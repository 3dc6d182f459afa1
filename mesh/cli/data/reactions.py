"""The commands that list and remove reactions."""

from typing import Annotated

import typer

from mesh.cli.data.topics import client_of
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import fail_refused, line_of, print_json, print_table, say

COLUMNS = ["reaction", "prefix", "pending", "in_flight", "done", "failed"]


def ls(folder: DirOption = None, as_json: JsonOption = False) -> None:
    """List the reactions, with the keys that they have yet to handle and their failed runs.

    If a partition did not answer, the exit status is 4.

    Notes:
        --json prints lines of `{"reaction", "prefix", "pending", "failed", "skill", "in_flight",
        "done", "scanning", "stalled"}`.

        `pending` counts the keys that are yet to be handled, including those in flight, and
        `failed` its dead letters.
    """
    with client_of(folder) as client:
        rows = client.reactions()
    if as_json:
        for row in rows:
            print_json(row)
    else:
        print_table(rows, COLUMNS)
        for row in rows:
            name = row["reaction"]
            if row["stalled"]:
                say(line_of(f"{name} is stalled: {row['stalled']}"))
            if row["scanning"]:
                say(f"{name} is still looking through the blackboard, so more may be pending")
            if row["failed"]:
                say(f"{name} has had failures: `mesh tasks --tag reaction={name}` lists its runs")
    if rows.unanswered:
        silent = ", ".join(rows.unanswered)
        fail_refused("Unavailable", f"the numbers may be too low, because {silent} did not answer")


def rm(
    name: Annotated[str, typer.Argument(metavar="REACTION", help="The reaction's name.")],
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Remove a reaction that no running agent declares, and forget what it has handled.

    Notes:
        Exits with status 1 while a running agent declares it.

        --json prints the keys of `reactions`, before the removal.
    """
    with client_of(folder) as client:
        row = client.remove_reaction(name)
    if as_json:
        print_json(row)
    else:
        print(line_of(f"removed {name}; it had {row['pending']} pending"))
