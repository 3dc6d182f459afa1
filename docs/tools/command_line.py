"""The reference of the command line, from the table of commands and their help."""

from collections import Counter
from collections.abc import Iterator
from functools import cache
from inspect import cleandoc
from typing import Any

import typer

from docs.tools.guides import GUIDES
from docs.tools.markup import codes, link_to, paragraphs, prose, table
from mesh.cli.commands import PROGRAM, command_line
from mesh.cli.verbs import MESH, Group, Verb

COMMON = ("--dir", "--json")
"""The page explains these options once, so a command only names them."""
SHARED_BY = 4
"""An option that so many commands describe in the same words goes into the table of shared ones."""

Row = tuple[str, str]
"""An argument or option as its help spells it, and its meaning."""


def shared_options() -> str:
    """Returns the table of the options that many commands have."""
    return table(("Option", "Meaning"), sorted(_shared()))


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
    usage, rows = _parameters(verb, command)
    yield f"`{' '.join([name, *usage])}`"
    yield prose(cleandoc(command.help))
    yield table(("Argument", "Meaning"), (row for row in rows if row[1] and row not in _shared()))
    if shared := [row[0].strip("`").split()[0] for row in rows if row in _shared()]:
        yield f"[Shared options](#shared-options): {codes(shared)}."
    yield prose(cleandoc(command.epilog or ""))
    if name in GUIDES:
        yield f"See {GUIDES[name]}."


def _parameters(verb: Verb, command: Any) -> tuple[list[str], list[Row]]:
    """Returns the words of a command's usage line, and a row for each of its other parameters."""
    context = typer.Context(command)
    usage, rows = command.collect_usage_pieces(context), []
    for parameter in command.params:
        if not (record := parameter.get_help_record(context)):
            continue
        if parameter.opts[0] in COMMON or (verb.remote and "--url" in parameter.opts):
            usage.append(f"[{record[0]}]")
        else:
            # The usage line shows which arguments are required, but not which options.
            required = "Required." if record[0].startswith("-") else ""
            meaning = prose(record[1]).replace("[required]", required).strip()
            rows.append((f"`{record[0]}`", meaning))
    return usage, rows


def _rows(group: Group, commands: dict[str, Any]) -> Iterator[Row]:
    for name, verb in group.verbs.items():
        if isinstance(verb, Group):
            yield from _rows(verb, commands[name].commands)
        else:
            yield from _parameters(verb, commands[name])[1]


@cache
def _shared() -> list[Row]:
    """Returns the rows of the shared options. Of those with one name, only the commonest counts."""
    by_name: dict[str, Row] = {}
    for row, count in Counter(_rows(MESH, command_line().commands)).most_common():
        if count >= SHARED_BY and row[0].startswith("`--"):
            by_name.setdefault(row[0].strip("`").split()[0], row)
    return list(by_name.values())
