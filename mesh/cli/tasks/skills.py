"""The command that lists what can be called."""

from typing import Annotated

import typer

from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import FAILED, fail, print_json, print_table, say
from mesh.cli.terminal.target import connect, is_remote

COLUMNS = ["skill", "version", "kind", "hosts", "inputs"]


def skills(
    prefix: Annotated[
        str, typer.Argument(metavar="[PREFIX]", help="List only the names that begin with this.")
    ] = "",
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """List the skills that can be called, with their inputs.

    Each hosted version has a line. Its kind is skill, workflow, actor (an actor's handler) or
    query. Optional inputs are in brackets. A skill without hosts waits for a worker. With a token,
    only the skills that it names are listed.

    Notes:
        Exits with status 1 if no skill begins with PREFIX.

        --json prints lines of `{"skill", "version", "kind", "hosts", "inputs", "streams", "actor",
        "description", "input_schema", "output_schema"}`. `hosts` lists the names of peers, and
        `inputs` has the JSON Schema of each input by its name.
    """
    from mesh.local.wording.skills import inputs_in_words, skill_row

    rows = []
    with connect(folder) as client:
        for hosted in client.ask("skills"):
            name, _, version = hosted["skill"].rpartition("@")
            if hosted["skill"].startswith(prefix):
                described = client.ask("skill", {"skill": name, "version": version})
                rows.append(skill_row(described, hosted["peers"]))
    if prefix and not rows:
        fail(f"no hosted skill begins with {prefix!r}; `mesh skills` lists them all", FAILED)
    if as_json:
        for row in rows:
            print_json(row)
    elif rows:
        short = [row | {"hosts": len(row["hosts"]), "inputs": inputs_in_words(row)} for row in rows]
        print_table(short, COLUMNS)
    elif is_remote():
        say("this token may call no skill that is hosted")
    else:
        say("no skill is hosted; start your agents with `mesh dev FILE` or `mesh up --agents FILE`")
