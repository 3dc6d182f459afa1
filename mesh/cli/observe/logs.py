"""The logs command: prints or follows the logs of all local peers, merged by time."""

import os
import shutil
import sys
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from mesh.cli.terminal.options import DirOption, JsonOption, parse_seconds
from mesh.cli.terminal.output import line_of, print_json, say

if TYPE_CHECKING:
    from mesh.telemetry.reading import LoggedEvent

POLL_S = 0.2
LINES = ("peer", "peer.log", "worker", "worker.output")
"""Kinds that are no events: a peer's own log, and what its workers print."""
COLOURS = {"warning": "\x1b[33m", "error": "\x1b[31m", "critical": "\x1b[31m", "debug": "\x1b[2m"}


def logs(
    follow: Annotated[
        bool,
        typer.Option("-f", "--follow", help="Keep printing new entries until you press Ctrl-C."),
    ] = False,
    peer: Annotated[
        list[str] | None,
        typer.Option("--peer", help="Show only the entries of this peer. Can be repeated."),
    ] = None,
    task: Annotated[
        str, typer.Option("--task", help="Show the entries that mention this task, from all hosts.")
    ] = "",
    kind: Annotated[
        list[str] | None,
        typer.Option(
            "--kind",
            help="Show only events with this name or in this group, such as `tasks`. Can be "
            "repeated.",
        ),
    ] = None,
    level: Annotated[
        str,
        typer.Option(
            "--level", help="The lowest level to show: debug, info, warning, error or critical."
        ),
    ] = "debug",
    since: Annotated[
        str,
        typer.Option(
            "--since",
            metavar="10m",
            help="Show only entries newer than this, such as 90s, 10m, 2h or 7d.",
        ),
    ] = "",
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the logs of the local peers and their workers, merged by time.

    With -f and without --since, only new entries are shown.

    Notes:
        It works without a running mesh. A kind is an event's name, its group (such as `tasks`),
        `peer.log` or `worker.output`. Workers' output has no timestamps, so past lines all get the
        time of the last one.

        --json prints lines of `{"time", "writer", "level", "event", …}`.
    """
    from mesh.local.ipc.discovery import find_folder, read_mesh
    from mesh.telemetry import reading
    from mesh.telemetry.event_text import Names
    from mesh.telemetry.mesh_events import MeshEvents
    from protocols.event_search import EventQuery

    folder = find_folder(at)
    known = {entry.id: entry.name for entry in read_mesh(folder).peers}
    elsewhere: Callable[[], Iterable[LoggedEvent]] = tuple
    if task:
        events = MeshEvents(folder, say, among=peer or None)
        known, elsewhere = events.peers, partial(events.elsewhere, EventQuery(ids=(task,)), {})
    _refuse_unknown(peer or [], list(known.values()))
    if level not in reading.LEVELS:
        raise typer.BadParameter(
            f"{level!r} is not a log level; choose from {', '.join(reading.LEVELS)}",
            param_hint="--level",
        )
    for each in kind or []:
        _check_kind(each)
    wanted = _Wanted(peer or [], task, kind or [], reading.LEVELS.index(level))
    show = _Shown(Names(known), as_json, follow)
    try:
        _run(folder, elsewhere, wanted, show, parse_seconds(since) if since else None, follow)
    except KeyboardInterrupt:
        # Asked to end, it has done what it was there for.
        return


def _run(
    folder: Path,
    elsewhere: Callable[[], Iterable["LoggedEvent"]],
    wanted: "_Wanted",
    show: "_Shown",
    since: float | None,
    follow: bool,
) -> None:
    from mesh.telemetry import reading

    # Before the past is read, so that nothing is missed in between.
    following = reading.Following(folder) if follow else None
    earlier = elsewhere()
    if since is not None or not follow:
        begin = time.time() - since if since is not None else 0.0
        for entry in reading.merged([reading.past(folder, begin), earlier]):
            if entry.time >= begin and wanted.takes(entry):
                show(entry)
    while following is not None:
        for entry in reading.merged([following.read(), elsewhere()]):
            if wanted.takes(entry):
                show(entry)
        time.sleep(POLL_S)


def _check_kind(kind: str) -> None:
    from mesh.runtime.event_kinds import check_kind
    from protocols.errors import Refused

    if kind in LINES:
        return
    try:
        check_kind(kind)
    except Refused as error:
        raise typer.BadParameter(
            f"{error.message}; you can also choose peer.log or worker.output", param_hint="--kind"
        ) from None


def _refuse_unknown(wanted: list[str], known: list[str]) -> None:
    from mesh.local.wording.peer_names import peer_names

    for name in wanted:
        if name not in known:
            raise typer.BadParameter(
                f"no peer of this folder is named {name!r}; there are "
                f"{peer_names(known) or 'none'}",
                param_hint="--peer",
            )


class _Wanted:
    """Which entries are asked for."""

    def __init__(self, peers: list[str], task: str, kinds: list[str], level: int) -> None:
        self._peers = peers
        self._task = task
        self._kinds = kinds
        self._level = level

    def takes(self, entry: Any) -> bool:
        from mesh.telemetry.reading import LEVELS

        if self._peers and entry.writer not in self._peers:
            return False
        if LEVELS.index(entry.level) < self._level:
            return False
        kind = entry.event["event"]
        if self._kinds and not any(
            kind == wanted or kind.startswith(f"{wanted}.") for wanted in self._kinds
        ):
            return False
        return not self._task or _names(entry.event, self._task)


def _names(value: Any, task: str) -> bool:
    """Whether an event is about a task, wherever in it the id stands."""
    if isinstance(value, dict):
        return any(_names(item, task) for item in value.values())
    if isinstance(value, list):
        return any(_names(item, task) for item in value)
    return bool(value == task)


class _Shown:
    """Prints entries: for people cut to the terminal's width, for pipes whole."""

    def __init__(self, names: Any, as_json: bool, is_live: bool) -> None:
        self._names = names
        self._is_live = is_live
        self._as_json = as_json
        self._is_terminal = sys.stdout.isatty()
        self._is_coloured = self._is_terminal and not os.environ.get("NO_COLOR")

    def __call__(self, entry: Any) -> None:
        from mesh.telemetry.event_text import clock, told

        if self._as_json:
            print_json(entry.as_json())
            return
        line = line_of(f"{clock(entry.time)}  {entry.writer:8}  {told(entry, self._names)}")
        if self._is_terminal:
            width = shutil.get_terminal_size().columns
            line = line if len(line) <= width else f"{line[: width - 1]}…"
        colour = COLOURS.get(entry.level, "") if self._is_coloured else ""
        print(
            f"{colour}{line}\x1b[0m" if colour else line, flush=self._is_live or self._is_terminal
        )
