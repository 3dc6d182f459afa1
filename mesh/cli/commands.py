"""Builds typer commands from the command table, each one only when it is needed.

Inspecting the signatures of all commands takes longer than most commands take to run. So does
importing rich, which is why the help is plain text.
"""

import inspect
from collections.abc import Iterator, Mapping
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from mesh.cli.terminal.options import TakesNumbers
from mesh.cli.terminal.output import USAGE
from mesh.cli.terminal.target import addressing
from mesh.cli.verbs import MESH, Group, Verb

DISTRIBUTION = "stigmesh"
PROGRAM = "mesh"


def command_line() -> TyperGroup:
    """The command that `mesh` runs; no verb is loaded yet."""
    return typer.main.get_group(_without_verbs(PROGRAM, MESH))


def typer_of(name: str, group: Group) -> typer.Typer:
    """A group with all its verbs loaded and registered."""
    made = _without_verbs(name, group)
    for word, each in group.verbs.items():
        if isinstance(each, Group):
            made.add_typer(typer_of(word, each))
        else:
            _register(made, word, each)
    return made


def _command(name: str, wanted: Verb | Group) -> Any:
    """Its type is of click, or of typer's own copy of that: the release of typer decides."""
    if isinstance(wanted, Group):
        return typer.main.get_group(_without_verbs(name, wanted))
    alone = typer.Typer(add_completion=False, rich_markup_mode=None)
    _register(alone, name, wanted)
    return typer.main.get_command(alone)


def _register(to: typer.Typer, name: str, verb: Verb) -> None:
    command = addressing(verb.load(), remote=verb.remote)
    text, _, notes = (inspect.getdoc(command) or "").partition("\n\nNotes:")
    kind = TakesNumbers if verb.takes_numbers else None
    to.command(name, cls=kind, help=text, epilog=inspect.cleandoc(notes))(command)


def _without_verbs(name: str, group: Group) -> typer.Typer:
    class Listed(_Listing):
        listed = group

    return typer.Typer(
        name=name,
        cls=Listed,
        help=group.summary,
        callback=_own_options if group is MESH else None,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )


class _Commands(Mapping[str, Any]):
    """The commands of a group by their names; one that is not made yet is made when it is read."""

    def __init__(self, group: Group, made: Mapping[str, Any]) -> None:
        self._verbs = group.verbs
        self._made = dict(made)

    def __getitem__(self, name: str) -> Any:
        if name not in self._made:
            self._made[name] = _command(name, self._verbs[name])
        return self._made[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._verbs)

    def __len__(self) -> int:
        return len(self._verbs)


class _Listing(TyperGroup):
    """A group that knows its verbs from the table, and lists them under their headings."""

    listed: Group

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.commands: Any = _Commands(self.listed, self.commands)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Without a word it is wrong usage, and the help goes to stdout, where pagers read."""
        own_words = (*self.listed.verbs, *ctx.help_option_names)
        if self.listed.default and not (args and args[0] in own_words):
            args = [self.listed.default, *args]
        if not args:
            typer.echo(ctx.get_help())
            raise typer.Exit(USAGE)
        return super().parse_args(ctx, args)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """Writes the sections, their columns in line with each other."""
        width = max(map(len, self.listed.verbs))
        for heading, verbs in self.listed.sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), verbs[name].summary) for name in verbs])


def _print_version(wanted: bool) -> None:
    """Says which release this is, and ends."""
    if not wanted:
        return
    from importlib.metadata import PackageNotFoundError, version

    try:
        print(f"{DISTRIBUTION} {version(DISTRIBUTION)}")
    except PackageNotFoundError:
        print(f"{DISTRIBUTION}, not installed")
    raise typer.Exit


def _own_options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", is_eager=True, callback=_print_version, help="Print the version and exit."
        ),
    ] = False,
) -> None:
    """What `mesh` takes before a verb."""
