"""The reference of the command line, from the table of commands and their help."""

from collections.abc import Iterator
from inspect import cleandoc
from typing import Any

import typer

from docs.tools.guides import GUIDES
from docs.tools.markup import link_to, paragraphs, prose, table
from mesh.cli.commands import PROGRAM, command_line
from mesh.cli.verbs import MESH, Group, Verb

COMMON = ("--dir", "--json")
"""The page explains these options once, so a command only names them."""


def commands() -> str:
    """Returns a section for each heading of `mesh --help`."""
    blocks, loaded = [], command_line().commands
    for heading, verbs in MESH.sections.items():
        blocks += [f"## {heading}", ", ".join(link_to(f"{PROGRAM} {it}", it) for it in verbs)]
        for name, verb in verbs.items():
            blocks += _command(f"{PROGRAM} {name}", verb, loaded[name])
    return paragraphs(blocks)


def remote(how: bool | str, group: Group = MESH, before: str = "") -> Iterator[str]:
    """Yields the commands whose `Verb.remote` has this value."""
    for name, verb in group.verbs.items():
        if isinstance(verb, Group):
            yield from remote(how, verb, f"{before}{name} ")
        elif verb.remote == how:
            yield before + name


def _command(name: str, verb: Verb | Group, command: Any) -> Iterator[str]:
    yield f"{'###' if name.count(' ') == 1 else '####'} {name}"
    if isinstance(verb, Group):
        yield prose(verb.summary)
        for word, each in verb.verbs.items():
            yield from _command(f"{name} {word}", each, command.commands[word])
        return
    context = typer.Context(command, info_name=name)
    usage, rows = [name, *command.collect_usage_pieces(context)], []
    for parameter in command.params:
        if record := parameter.get_help_record(context):
            if parameter.opts[0] in COMMON or (verb.remote and "--url" in parameter.opts):
                usage.append(f"[{record[0]}]")
            else:
                rows.append((f"`{record[0]}`", prose(record[1]).replace("[required]", "Required.")))
    yield f"`{' '.join(usage)}`"
    yield prose(cleandoc(command.help))
    yield table(("Argument", "Meaning"), rows)
    yield prose(cleandoc(command.epilog or ""))
    if name in GUIDES:
        yield f"See {GUIDES[name]}."
