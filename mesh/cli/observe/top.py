"""The top command: a live overview of the local peers."""

import contextlib
import os
import select
import shutil
import sys
import time
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from mesh.cli.terminal.options import DirOption, JsonOption, duration_option
from mesh.cli.terminal.output import NO_PEER, fail, line_of, print_json
from mesh.definitions.quantities import size_text

if TYPE_CHECKING:
    from mesh.local.requests.statuses import Statuses

MEDIAN_OVER_S = 10.0
ASK_S = 0.5
WARNINGS_KEPT = 50
WARNINGS_LEAST = 3
"""So many keep their room on a screen that is too small for all peers."""
MIB = 1024 * 1024
MILLION = 1_000_000
WIDE = 1000
NAME_COLUMNS = 8
TABLE_COLUMNS = 79
"""Of a table with names of that width; where there is room for more, names have it."""
Columns = tuple[tuple[str, str, int], ...]
COLUMNS = (
    ("name", "PEER", NAME_COLUMNS), ("state", "STATE", 7), ("load_ms", "LOAD", 7),
    ("busy", "SLOTS", 7), ("queue", "QUEUE", 6), ("open", "OPEN", 6),
    ("done_per_s", "TASKS/S", 7), ("p50_ms", "P50", 8), ("cpu_percent", "CPU", 5),
    ("memory_mb", "MEMORY", 9),
)  # fmt: skip
PARTITION_COLUMNS = (("leads", "LEADS", 5), ("replicas", "REPLICAS", 8), ("lag", "LAG", 6))
"""They are shown where the terminal has room for them."""
HELP = "press q or Ctrl-C to quit"


def top(
    interval: Annotated[
        float,
        duration_option("--interval", "The time between updates.", least=0.1, most=60),
    ] = 1.0,
    once: Annotated[
        bool, typer.Option("--once", help="Measure for one interval, print the table and exit.")
    ] = False,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Watch the local peers live: state, slots, queue, throughput, latency, memory and CPU.

    LOAD is the time that a peer needs for the jobs that it has. SLOTS is how many of its slots are
    busy. QUEUE counts the tasks that wait there: in the queues that it leads, also on disk, and for
    its own slots. OPEN is the number of unfinished tasks that it leads. TASKS/S and P50 are the
    throughput and the median latency of the tasks that it leads, from acceptance to end. CPU and
    MEMORY include the peer's workers.

    A wide terminal also shows how many partitions the peer LEADS, how many REPLICAS it has, and
    their largest LAG in log entries. If the peers do not fit on the screen, it shows those that are
    not alive and then the busiest, and counts the rest.

    Notes:
        --json prints a line for each peer at each interval: `{"name", "id", "state", "load_ms",
        "slots", "running", "waiting", "queued", "open", "done_per_s", "p50_ms", "memory_mb",
        "cpu_percent", "leads", "replicas", "lag"}`.

        `queued` counts the due tasks in the queues that the peer leads, also on disk, and `waiting`
        the jobs that wait for its own slots. The column QUEUE is their sum.
    """
    from mesh.local.ipc.discovery import find_folder

    watch = Watch(find_folder(at))
    try:
        if once or as_json or not sys.stdout.isatty():
            _plain(watch, interval, once, as_json)
        else:
            _live(watch, interval)
    except KeyboardInterrupt:
        # Asked to end, it has done what it was there for.
        return
    finally:
        watch.close()


class Watch:
    """Looks at the peers of a folder, and at what they wrote since the look before."""

    def __init__(self, folder: Path) -> None:
        from mesh.local.ipc.discovery import read_mesh
        from mesh.runtime.process_table import processes
        from mesh.telemetry.event_text import Names
        from mesh.telemetry.measures import Gauge
        from mesh.telemetry.reading import Following

        self._folder = folder
        self._following = Following(folder, only_events=True)
        self._gauge = Gauge()
        self._names = Names({entry.id: entry.name for entry in read_mesh(folder).peers})
        self._at = time.monotonic()
        self._ended: dict[str, int] = {}
        self._processes = processes()
        self.partitions: list[dict[str, Any]] = []
        self.warnings: deque[str] = deque(maxlen=WARNINGS_KEPT)

    def close(self) -> None:
        """Lets files go."""
        self._following.close()

    def look(self) -> list[dict[str, Any]]:
        """A row for each peer: those of this folder, then members elsewhere."""
        from mesh.local.ipc.discovery import natural_key, read_mesh
        from mesh.local.requests.partition_status import ask_partitions, share_of
        from mesh.local.requests.statuses import Statuses
        from mesh.runtime.process_table import processes

        self._read()
        before, self._processes = self._processes, processes()
        now = time.monotonic()
        elapsed, self._at = max(1e-6, now - self._at), now
        rows: list[dict[str, Any]] = []
        members: dict[str, dict[str, Any]] = {}
        sockets: list[Path] = []
        statuses = Statuses(ASK_S)
        for entry in read_mesh(self._folder).peers:
            row, seen = self._row(entry, before, elapsed, statuses)
            if row["state"] in ("alive", "draining"):
                sockets.append(Path(entry.socket))
            rows.append(row)
            members.update((member["id"], member) for member in seen)
        known = {row["id"]: row for row in rows}
        for member in sorted(members.values(), key=lambda member: natural_key(member["name"])):
            row = known.get(member["id"]) or _row_of(member["name"], member["id"], member["state"])
            if row["load_ms"] is None:
                row["load_ms"] = member["load_ms"]
            if member["id"] not in known:
                rows.append(row)
        self.partitions = ask_partitions(sockets[:1], ASK_S) or []
        return [row | share_of(row["id"], self.partitions) for row in rows]

    def _read(self) -> None:
        from mesh.telemetry.event_text import clock, told

        for entry in self._following.read():
            self._gauge.take(entry)
            if entry.level not in ("debug", "info"):
                text = f"{clock(entry.time)}  {entry.writer:8}  {told(entry, self._names)}"
                self.warnings.append(line_of(text))

    def _row(
        self, entry: Any, before: dict[int, Any], elapsed: float, statuses: "Statuses"
    ) -> tuple[dict[str, Any], list[dict[str, Any]]]:
        from mesh.local.ipc.discovery import running_pid
        from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused
        from mesh.runtime.process_table import is_paused, of_tree

        row = _row_of(entry.name, entry.id, "down")
        pid = running_pid((self._folder / entry.pid_file).parent)
        measures = self._gauge.of(entry.name)
        ended = measures.ended
        row["done_per_s"] = (ended - self._ended.get(entry.name, 0)) / elapsed
        self._ended[entry.name] = ended
        median_s = measures.median_s(time.time() - MEDIAN_OVER_S)
        row["p50_ms"] = None if median_s is None else median_s * 1000
        if pid is None:
            return row, []
        usage = of_tree(pid, self._processes)
        row["memory_mb"] = usage.memory / MIB
        row["cpu_percent"] = max(0.0, usage.cpu_s - of_tree(pid, before).cpu_s) / elapsed * 100
        if pid and is_paused(pid):
            return row | {"state": "paused"}, []
        try:
            status = statuses.ask(Path(entry.socket))
        except (NoAnswer, QuestionRefused):
            return row | {"state": "silent"}, []
        row["state"], row["load_ms"] = status["state"], status.get("load_ms")
        row.update(status.get("work", {}))
        return row, status["members"]


def _row_of(name: str, peer: str, state: str) -> dict[str, Any]:
    keys = ("load_ms", "slots", "running", "waiting", "queued", "open", "done_per_s", "p50_ms")
    row: dict[str, Any] = {"name": name, "id": peer, "state": state, **dict.fromkeys(keys)}
    return {**row, "memory_mb": None, "cpu_percent": None}


def _plain(watch: Watch, interval: float, once: bool, as_json: bool) -> None:
    while True:
        time.sleep(interval)
        rows = watch.look()
        if as_json:
            for row in rows:
                print_json(row)
        else:
            # Nothing is cut where nobody says how much room there is.
            for line in table(rows, WIDE):
                print(line, flush=True)
        if once:
            if all(row["state"] == "down" for row in rows):
                fail("no peer runs: `mesh up` starts them", NO_PEER)
            return


def table(rows: list[dict[str, Any]], columns: int = TABLE_COLUMNS) -> list[str]:
    """The rows as columns of fixed width, 78 characters in all where names are short."""
    longest = max((len(str(row["name"])) for row in rows), default=0)
    more = max(0, min(longest - NAME_COLUMNS, columns - TABLE_COLUMNS))
    shown: Columns = COLUMNS
    if columns - TABLE_COLUMNS - more >= sum(width + 1 for *_, width in PARTITION_COLUMNS):
        shown += PARTITION_COLUMNS
    lines = [{key: title for key, title, _ in shown}]
    lines += [{key: _cell(key, row) for key, *_ in shown} for row in rows]
    return [_line(cells, shown, more) for cells in lines]


def _line(cells: dict[str, str], columns: Columns, more: int) -> str:
    shown = []
    for key, _, least in columns:
        width = least + more if key == "name" else least
        text = cells[key][:width]
        shown.append(f"{text:<{width}}" if key in ("name", "state") else f"{text:>{width}}")
    return " ".join(shown).rstrip()


def _cell(key: str, row: dict[str, Any]) -> str:
    if key == "busy":
        return f"{row['running']}/{row['slots']}" if row["slots"] is not None else ""
    value = row.get(key)
    if key == "queue" and row["waiting"] is not None:
        value = row["waiting"] + (row.get("queued") or 0)
    if value is None:
        return ""
    match key:
        case "load_ms" | "p50_ms":
            return _duration(float(value))
        case "done_per_s":
            return f"{value:.1f}" if value < 100 else f"{value:.0f}"
        case "queue" | "open" if value >= MILLION:
            return f"{value / MILLION:.1f}M"
        case "cpu_percent":
            return f"{value:.0f}%"
        case "memory_mb":
            return size_text(round(value * MIB))
        case _:
            return str(value)


def _duration(ms: float) -> str:
    if ms < 10:
        return f"{ms:.1f} ms"
    return f"{ms:.0f} ms" if ms < 10_000 else f"{ms / 1000:.0f} s"


def drawn(
    rows: list[dict[str, Any]],
    warnings: list[str],
    columns: int,
    height: int,
    partitions: Sequence[dict[str, Any]] = (),
) -> list[str]:
    """One screen: the table, a sum, and as many of the last warnings as there is room for."""
    alive = sum(row["state"] == "alive" for row in rows)
    rate = sum(row["done_per_s"] or 0 for row in rows)
    head = f"{alive} of {len(rows)} alive, {rate:.1f} tasks/s"
    if partitions:
        healthy = sum(row["healthy"] for row in partitions)
        head += f", {healthy} of {len(partitions)} partitions healthy"
    room = columns - len(head)
    lines = [f"{head}{HELP:>{room}}" if room > len(HELP) else head, ""]
    if len(lines) + 1 + len(rows) <= height:
        lines += table(rows, columns)
    else:
        kept = min(len(warnings), WARNINGS_LEAST, height // 6)
        count = max(0, height - len(lines) - 2 - (kept and kept + 2))
        ranked = sorted(rows, key=_urgency, reverse=True)
        states = Counter(row["state"] for row in ranked[count:]).most_common()
        rest = ", ".join(f"{number} {state}" for state, number in states)
        lines += [*table(ranked[:count], columns), f"not shown: {rest}; --once lists all"]
    room = height - len(lines) - 2
    if warnings and room > 0:
        lines += ["", *warnings[-room:]]
    return [line_of(line[:columns]) for line in lines[:height]]


def _urgency(row: dict[str, Any]) -> tuple[float, ...]:
    """Rank the peers that are not alive first, and then the busiest."""
    work = sum(row.get(key) or 0 for key in ("running", "waiting", "queued", "open"))
    return row["state"] != "alive", work, row["done_per_s"] or 0


def _live(watch: Watch, interval: float) -> None:
    with _screen() as is_ended:
        while True:
            columns, height = shutil.get_terminal_size()
            rows = watch.look()
            lines = drawn(rows, list(watch.warnings), columns, height, watch.partitions)
            text = "\x1b[H" + "\n".join(f"{line}\x1b[K" for line in lines) + "\x1b[J"
            sys.stdout.write(text)
            sys.stdout.flush()
            if is_ended(interval):
                return


@contextlib.contextmanager
def _screen() -> Iterator[Any]:
    """A screen of its own, and keys as they are pressed; both given back at the end."""
    import termios
    import tty

    keys = sys.stdin.fileno() if sys.stdin.isatty() else -1
    before = termios.tcgetattr(keys) if keys >= 0 else None

    def is_ended(wait_s: float) -> bool:
        if keys < 0:
            time.sleep(wait_s)
            return False
        ready, _, _ = select.select([keys], [], [], wait_s)
        return bool(ready) and os.read(keys, 64) in (b"q", b"Q", b"", b"\x04")

    sys.stdout.write("\x1b[?1049h\x1b[?25l")
    try:
        if keys >= 0:
            tty.setcbreak(keys)
        yield is_ended
    finally:
        if before is not None:
            termios.tcsetattr(keys, termios.TCSADRAIN, before)
        sys.stdout.write("\x1b[?25h\x1b[?1049l")
        sys.stdout.flush()
