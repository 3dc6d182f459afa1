"""Copies the runs that have ended since an archive's last file into new files."""

from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from mesh.archive.errors import StoreUnavailable
from mesh.archive.files import FOLDERS, Archive, Position
from mesh.archive.live import UNAVAILABLE, LiveRuns
from mesh.archive.rows import RowFile
from mesh.client import Refused
from protocols.tasks.replication.feeds import FIRST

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


class Archiver:
    """Writes to one archive. All that it remembers between passes can be read from there again."""

    def __init__(self, archive: Archive, file_runs: int = FILE_RUNS) -> None:
        self._archive = archive
        self._file_runs = file_runs
        self._mesh = ""
        self._positions: dict[int, Position] = {}

    def run_pass(self, live: LiveRuns, done: Archived, progress: Callable[[int], None]) -> None:
        """Archive the runs that had ended when this pass first asked their partition.

        Args:
            live: The runs of the mesh.
            done: Is brought up to date after each file, and so is right after an error too.
            progress: Is given the number of runs in each page that has been read.

        Raises:
            ArchiveError, StoreUnavailable, OSError: The archive or a scratch file has failed.
        """
        for feed in FOLDERS:
            goals: dict[int, int] = {}
            has_more = True
            while has_more:
                with TemporaryDirectory(prefix="mesh-archive-") as folder:
                    scratch = Path(folder)
                    if self._mesh != live.mesh:
                        self._archive.claim(live.mesh, scratch)
                        self._mesh = live.mesh
                    if feed not in self._positions:
                        self._positions[feed] = self._archive.position(feed, scratch)
                    with (scratch / "rows").open("wb") as file:
                        rows = RowFile(file)
                        end = self._read(live, feed, rows, goals, done, progress)
                        has_more = self._is_full(rows)
                        has_more |= not self._write(feed, rows, end, done, scratch)

    def _is_full(self, rows: RowFile) -> bool:
        return rows.count >= self._file_runs or rows.size >= FILE_BYTES

    def _read(
        self,
        live: LiveRuns,
        feed: int,
        rows: RowFile,
        goals: dict[int, int],
        done: Archived,
        progress: Callable[[int], None],
    ) -> Position:
        """Read the rows of the next file, and return its position."""
        start = self._positions[feed]
        reached, missed = dict(start.reached), start.missed
        for partition in live.partitions:
            while partition not in done.unavailable and not self._is_full(rows):
                after = reached.get(partition, 0)
                if partition in goals and after >= goals[partition]:
                    break
                try:
                    page = live.page(partition, feed, after)
                except Refused as error:
                    if error.kind != UNAVAILABLE:
                        raise
                    done.unavailable.append(partition)
                    break
                for run in page.runs:
                    rows.add(run)
                goals.setdefault(partition, page.last)
                reached[partition], missed = page.reached, missed + page.missed
                progress(len(page.runs))
        return Position(start.file + 1, reached, missed)

    def _write(
        self, feed: int, rows: RowFile, end: Position, done: Archived, scratch: Path
    ) -> bool:
        """Write a file if there is a reason to. Return False if another writer was faster."""
        start = self._positions[feed]
        # The first file is written even if it is empty, so that readers find the columns.
        if start.file and not rows.count and end.missed == start.missed:
            return True
        # A folder may have been unmounted or a bucket emptied since the position was read.
        self._archive.check(self._mesh, scratch)
        is_mine = self._archive.append(feed, rows, end, scratch)
        if is_mine:
            done.files += 1
            done.runs += rows.count if feed == FIRST else 0
            done.redriven += 0 if feed == FIRST else rows.count
        else:
            end = self._archive.position(feed, scratch)
            if end.file <= start.file:
                text = f"another archiver has not finished its file in {self._archive.target}"
                raise StoreUnavailable(f"{text}: try again")
        done.missed += end.missed - start.missed
        self._positions[feed] = end
        return is_mine
