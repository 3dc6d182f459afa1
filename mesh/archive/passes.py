"""Decides what a pass of an archiver reads and writes. It does no I/O.

A pass is a generator, which yields requests and is sent their answers. `archiver.py` carries them
out with a real mesh and store, and the simulator with modelled ones. A pass may be abandoned at
any request, whether or not that has taken effect.
"""

from collections.abc import Generator
from typing import Any, NamedTuple, Protocol

import msgspec

from mesh.archive.errors import StoreUnavailable
from mesh.archive.positions import Position
from protocols.tasks.rows.feeds import FIRST, LATER

FILE_RUNS = 100_000
FILE_BYTES = 64 * 1024 * 1024
"""A file ends with the page that reaches one of these limits. The bytes are uncompressed."""


class Archived(msgspec.Struct):
    """What one pass has done.

    Attributes:
        runs: How many runs it has added.
        redriven: How many later ends of redriven runs it has added.
        missed: How many runs were deleted from the mesh before they could be archived.
        unavailable: The partitions that have not answered, and are left for a later pass.
    """

    runs: int = 0
    redriven: int = 0
    files: int = 0
    missed: int = 0
    unavailable: list[int] = []


class Rows(Protocol):
    """The rows of the next file: how many there are, and how many bytes they take."""

    count: int
    size: int

    def add(self, run: dict[str, Any]) -> None:
        """Add a run of a page."""


class ReadPosition(NamedTuple):
    """Asks for the `Position` that a feed's last file has recorded."""

    feed: int


class BeginFile(NamedTuple):
    """Asks for empty `Rows`. The earlier ones are not used any more."""


class ReadPage(NamedTuple):
    """Asks for the next `Page` of a feed. The answer is None if its partition is unavailable."""

    partition: int
    feed: int
    after: int


class CreateFile(NamedTuple):
    """Asks to store the rows with their position. The answer is False if that file exists."""

    feed: int
    position: Position


Request = ReadPosition | BeginFile | ReadPage | CreateFile
Pass = Generator[Request, Any, None]


class Passes:
    """The passes of one process. All that it remembers can be read from the archive again."""

    def __init__(self, target: str, file_runs: int = FILE_RUNS) -> None:
        """Take the name of the archive, which is only used in messages."""
        self._target = target
        self._file_runs = file_runs
        self._positions: dict[int, Position] = {}

    def begin(self, partitions: range, done: Archived) -> Pass:
        """Archive the runs that had ended when this pass first asked their partition.

        `done` is brought up to date after each file, and so is right after an error too.

        Raises:
            StoreUnavailable: Another archiver is still writing the file that comes next.
        """
        for feed in (FIRST, LATER):
            goals: dict[int, int] = {}
            has_more = True
            while has_more:
                rows = yield BeginFile()
                if feed not in self._positions:
                    self._positions[feed] = yield ReadPosition(feed)
                end = yield from self._read(partitions, feed, rows, goals, done)
                is_mine = yield from self._write(feed, rows, end, done)
                has_more = self._is_full(rows) or not is_mine

    def _is_full(self, rows: Rows) -> bool:
        return rows.count >= self._file_runs or rows.size >= FILE_BYTES

    def _read(
        self, partitions: range, feed: int, rows: Rows, goals: dict[int, int], done: Archived
    ) -> Generator[Request, Any, Position]:
        """Read the rows of the next file, and return its position."""
        start = self._positions[feed]
        reached, missed = dict(start.reached), start.missed
        for partition in partitions:
            while partition not in done.unavailable and not self._is_full(rows):
                after = reached.get(partition, 0)
                if partition in goals and after >= goals[partition]:
                    break
                page = yield ReadPage(partition, feed, after)
                if page is None:
                    done.unavailable.append(partition)
                    break
                for run in page.runs:
                    rows.add(run)
                goals.setdefault(partition, page.last)
                reached[partition], missed = page.reached, missed + page.missed
        return Position(start.file + 1, reached, missed)

    def _write(
        self, feed: int, rows: Rows, end: Position, done: Archived
    ) -> Generator[Request, Any, bool]:
        """Write a file if there is a reason to. Return False if another writer was faster."""
        start = self._positions[feed]
        # The first file is written even if it is empty, so that readers find the columns.
        if start.file and not rows.count and end.missed == start.missed:
            return True
        is_mine: bool = yield CreateFile(feed, end)
        if is_mine:
            done.files += 1
            done.runs += rows.count if feed == FIRST else 0
            done.redriven += 0 if feed == FIRST else rows.count
        else:
            end = yield ReadPosition(feed)
            if end.file <= start.file:
                text = f"another archiver has not finished its file in {self._target}"
                raise StoreUnavailable(f"{text}: try again")
        done.missed += end.missed - start.missed
        self._positions[feed] = end
        return is_mine
