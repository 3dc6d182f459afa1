"""Copies the runs that have ended since an archive's last file into new files.

`passes.py` decides what is read and written, and this module carries that out.

The archiver masks sensitive values, with the code of `mesh steps`. Masking a large value takes
longer than a peer's event loop may pause. The local socket already gives out such values to those
who ask for an export.

Every replicated task that ends writes one more small row, and its commit one more, also in a mesh
that has no archive. In return an archive can be started at any time, and gets all that is retained.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from mesh.archive.files import Archive
from mesh.archive.live import UNAVAILABLE, LiveRuns
from mesh.archive.passes import (
    FILE_RUNS,
    Archived,
    BeginFile,
    CreateFile,
    Pass,
    Passes,
    ReadPage,
    ReadPosition,
)
from mesh.archive.positions import Page
from mesh.archive.rows import RowFile
from mesh.client import Refused


class Archiver:
    """Writes to one archive."""

    def __init__(self, archive: Archive, file_runs: int = FILE_RUNS) -> None:
        self._archive = archive
        self._passes = Passes(archive.target, file_runs)
        self._mesh = ""

    def run_pass(self, live: LiveRuns, done: Archived, progress: Callable[[int], None]) -> None:
        """Archive the runs that had ended when this pass first asked their partition.

        Args:
            live: The runs of the mesh.
            done: Is brought up to date after each file, and so is right after an error too.
            progress: Is given the number of runs in each page that has been read.

        Raises:
            ArchiveError, StoreUnavailable, OSError: The archive or a scratch file has failed.
        """
        requests = self._passes.begin(live.partitions, done)
        with suppress(StopIteration):
            next(requests)  # A pass starts with `BeginFile`.
            while True:
                with (
                    TemporaryDirectory(prefix="mesh-archive-") as folder,
                    (Path(folder) / "rows").open("wb") as file,
                ):
                    self._serve_file(requests, live, RowFile(file), Path(folder), progress)

    def _serve_file(
        self,
        requests: Pass,
        live: LiveRuns,
        rows: RowFile,
        scratch: Path,
        progress: Callable[[int], None],
    ) -> None:
        """Carry out the requests from one `BeginFile` to the next."""
        archive = self._archive
        if self._mesh != live.mesh:
            archive.claim(live.mesh, scratch)
            self._mesh = live.mesh
        answer: object = rows
        while True:
            match requests.send(answer):
                case BeginFile():
                    return
                case ReadPosition(feed):
                    answer = archive.position(feed, scratch)
                case ReadPage() as wanted:
                    answer = _page(live, wanted, progress)
                case CreateFile(feed, position):
                    # A folder may have been unmounted or a bucket emptied in the meantime.
                    archive.check(self._mesh, scratch)
                    answer = archive.append(feed, rows, position, scratch)


def _page(live: LiveRuns, wanted: ReadPage, progress: Callable[[int], None]) -> Page | None:
    try:
        page = live.page(*wanted)
    except Refused as error:
        if error.kind != UNAVAILABLE:
            raise
        return None
    progress(len(page.runs))
    return page
