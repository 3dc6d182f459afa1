"""Options that many commands share, and the parsing of their values, such as durations."""

import re
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand

LARGEST = 1_000_000_000
"""Of seconds, and of what is counted in fractions; about 31 years."""
DirOption = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        metavar="FOLDER",
        help="The mesh folder. Defaults to $MESH_DIR, then the nearest .mesh.",
    ),
]
CopyOption = Annotated[
    list[str] | None,
    typer.Option(
        "--copy",
        metavar="PATH",
        help="A file or folder to copy into each checkout, such as .env. Can be repeated.",
        show_default=False,
    ),
]
SetupOption = Annotated[
    str,
    typer.Option(
        "--setup",
        metavar="COMMAND",
        help="A shell line that prepares each checkout. What it creates is no part of the change.",
        show_default=False,
    ),
]
CommandArgument = Annotated[
    list[str],
    typer.Argument(metavar="-- COMMAND…", help="A program and its arguments. No shell runs them."),
]


class TakesNumbers(TyperCommand):
    """A verb of which `-5` is a value, and no option."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Leaves what looks like no option here to the arguments."""
        ctx.ignore_unknown_options = any(re.fullmatch(r"-[\d.]+", word) for word in args)
        return super().parse_args(ctx, args)


def finite(number: float | None) -> float | None:
    """Check that an option's number is finite, so that it can be sent.

    Raises:
        typer.BadParameter: it is none, or beyond all bounds.
    """
    if number is not None and not abs(number) <= LARGEST:
        raise typer.BadParameter(f"{number} is not a number up to {LARGEST}")
    return number


def _checked_roles(roles: list[str] | None) -> list[str] | None:
    from mesh.definitions.limits import CALLER
    from protocols.credentials import ROLE_PATTERN

    for role in roles or ():
        if role == CALLER:
            raise typer.BadParameter(f"{role!r} stands for a run's owner: choose another name")
        if not re.fullmatch(ROLE_PATTERN, role):
            raise typer.BadParameter(
                f"{role!r} is not a valid role: use up to 64 lowercase letters, digits, dots, "
                "dashes and underscores, starting with a letter or digit"
            )
    return roles


RoleOption = Annotated[
    list[str] | None,
    typer.Option(
        "--role",
        metavar="ROLE",
        help="Grant a role in addition to the peer role, such as policies. Can be repeated.",
        callback=_checked_roles,
    ),
]
NoReplicasOption = Annotated[
    bool,
    typer.Option(
        "--no-replicas",
        help="Issue a credential without the right to hold replicas. Such a peer submits and runs "
        "tasks, but never stores or leads a partition. Renewals do not give the right back.",
    ),
]


def roles_to_grant(roles: list[str] | None, no_replicas: bool) -> list[str]:
    """Return the roles that --role and --no-replicas ask for."""
    from protocols.credentials import ROLE_NO_REPLICAS

    return list(dict.fromkeys([*(roles or ()), *([ROLE_NO_REPLICAS] if no_replicas else ())]))


JsonOption = Annotated[
    bool, typer.Option("--json", help="Print JSON, one object per line, for scripts.")
]
RecordingOption = Annotated[
    int | None,
    typer.Option(
        "--recording",
        metavar="MIB",
        min=0,
        help="The disk space that each peer's flight recording may use. 0 turns recording off.",
    ),
]
PartitionsOption = Annotated[
    int | None,
    typer.Option(
        "--partitions",
        metavar="N",
        help="The number of partitions of a new mesh, from 1 to 256. Defaults to 16.",
    ),
]
ReplicasOption = Annotated[
    int | None,
    typer.Option(
        "--replicas",
        metavar="N",
        help="The number of replicas of each partition of a new mesh: 3 (the default) or 5.",
    ),
]
ElectorsOption = Annotated[
    int | None,
    typer.Option(
        "--electors",
        metavar="N",
        min=1,
        max=31,
        help="How many of the first peers become electors. Defaults to at most seven, which "
        "tolerate two liars. More make every vote slower.",
    ),
]
MemoryOption = Annotated[
    str | None,
    typer.Option(
        "--memory",
        metavar="AMOUNT",
        help="The memory limit of each worker process, such as 512MB, unless its agents set "
        "their own. 0 means no limit.",
    ),
]
BlobsOption = Annotated[
    str | None,
    typer.Option(
        "--blobs",
        metavar="AMOUNT",
        help="The disk space that each peer's blobs may use, such as 4GiB. Takes effect at "
        "the peer's next start.",
    ),
]
QuotaOption = Annotated[
    str | None,
    typer.Option(
        "--quota",
        metavar="AMOUNT",
        help="The disk space that each peer's tasks and their history may use, such as 20GiB. "
        "With 0, the default, they may use the disk except for a reserve.",
    ),
]
BoardQuotaOption = Annotated[
    str | None,
    typer.Option(
        "--board-quota",
        metavar="AMOUNT",
        help="How much the entries of the blackboard may take. The default, or 0, is 16GiB.",
    ),
]
PythonOption = Annotated[
    Path | None,
    typer.Option(
        "--python",
        metavar="PATH",
        help="Run the agent files with this Python interpreter, such as that of another "
        "virtual environment. Pass '' to use the peer's own.",
    ),
]
LabelsOption = Annotated[
    list[str] | None,
    typer.Option(
        "--labels",
        metavar="LABEL,…[@PEER,…]",
        help="Labels that tasks can require, such as gpu,region:eu, for all peers or the "
        "named ones. Can be repeated. Labels are saved; pass '' to clear them.",
    ),
]
SecretsOption = Annotated[
    Path | None,
    typer.Option(
        "--secrets",
        metavar="FILE",
        help="A TOML file that says where `ctx.secret` finds each secret: an environment "
        "variable, a file or a command.",
    ),
]

NotifyOption = Annotated[
    str | None,
    typer.Option(
        "--notify",
        metavar="COMMAND|URL",
        help="Send each question that an agent asks a person to this command (on stdin) or "
        "URL (in a POST), as JSON. Pass '' to turn this off.",
    ),
]
MetricsOption = Annotated[
    int | None,
    typer.Option(
        "--metrics",
        metavar="PORT",
        min=1,
        max=65535,
        help="Serve metrics for Prometheus on this port, as long as peers run.",
    ),
]


def parse_seconds(text: str) -> float:
    """Parse ``90``, ``1.5``, ``500ms``, ``90s``, ``15m``, ``2h``, ``7d`` or ``1h30m`` as seconds.

    Raises:
        typer.BadParameter: it is none of these.
    """
    from mesh.local.parsing.durations import seconds_of

    try:
        return seconds_of(text)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


def duration_option(flag: str, help: str, least: float = 0, most: float = LARGEST) -> Any:
    """Return an option that takes seconds, or a duration with its unit.

    Args:
        flag: as people type it.
        help: what it is for.
        least: seconds of the shortest.
        most: seconds of the longest.
    """

    def seconds(given: str | float) -> float | None:
        found = finite(parse_seconds(given) if isinstance(given, str) else given)
        if found is not None and not least <= found <= most:
            raise typer.BadParameter(f"{given} is not in the range of {least:g} to {most:g} s")
        return found

    return typer.Option(flag, parser=seconds, metavar="TIME", help=help)


def retention_option(flag: str, help: str) -> Any:
    """Return an option that takes a duration with its unit, and keeps its text."""

    def text(given: str) -> str:
        from mesh.local.parsing.durations import retention_ms_of

        try:
            retention_ms_of(given)
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
        return given

    return typer.Option(flag, parser=text, metavar="TIME", help=help)


RetentionOption = Annotated[
    str | None,
    retention_option(
        "--retention",
        "How long ended runs are kept, such as 12h or 90d, unless their skill sets its own "
        "retention. Defaults to 30d.",
    ),
]


def addresses_of(words: list[str], hint: str) -> tuple[str, ...]:
    """Parse the addresses that were typed, and drop duplicates."""
    from mesh.runtime.transport.address import Address

    found: dict[str, None] = {}
    for word in words:
        text = word if "://" in word else f"tcp://{word}"
        try:
            found[str(Address.parse(text))] = None
        except ValueError:
            raise typer.BadParameter(f"{word[:80]!r} is not HOST:PORT", param_hint=hint) from None
    return tuple(found)


def _checked_decimal(mark: str) -> str:
    if mark not in ("", ".", ","):
        raise typer.BadParameter("the decimal separator must be a point (.) or a comma (,)")
    return mark


DecimalOption = Annotated[
    str,
    typer.Option(
        "--decimal",
        metavar="MARK",
        help="The decimal mark in a CSV file: '.' as in 1.5, or ',' as in 1,5.",
        callback=_checked_decimal,
    ),
]
