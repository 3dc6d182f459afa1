"""Notices when somebody else saves a file that the agents have read, such as a prompt.

The agents' own writes must not reload them, or they might never stop reloading:

- A file that a worker has written is not watched.
- Neither is one that only handlers read, once a worker has read a new version without a reload.
- Workers do not see what their subprocesses and C libraries write. So a change during a load, or
  just after one, may be an *echo* of that load. As echoes add up, the file must stay the same for
  longer, which lets a person finish typing. Beyond `ECHOES_LIMIT` in a row, they are ignored.
"""

import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from mesh.local.workers.dev_channel import Read, stamp_of

FILES_LIMIT = 1000
WRITTEN_LIMIT = 100_000
"""Beyond this many written files, the oldest are forgotten."""
ECHO_S = 2.0
"""A change until this long after a load is an echo."""
LATE_ECHO = 0.25
"""What an echo after the load counts for. It is more often a quick person's save."""
ECHOES_LIMIT = 2
QUIET_S = (0.05, 1.0, 4.0)
"""How long a file must stay the same, by the number of echoes in a row."""
MESH_OWN = ("mesh.json", "peers/", "cards/")
"""With ``--dir .``, the mesh folder also holds the user's files."""


@dataclass
class _File:
    loaded: str
    """The version that the agents have."""
    seen: str
    seen_at: float
    is_read_by_load: bool
    echoes: float = 0


class DataFiles:
    """The files that workers have read, apart from their modules."""

    def __init__(
        self, folder: Path, say: Callable[[str], None], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._mesh_own = tuple(f"{folder.resolve()}/{name}" for name in MESH_OWN)
        self._say, self._clock = say, clock
        self._files: dict[str, _File] = {}
        self._written: dict[str, None] = {}
        self._loading: set[object] = set()
        self._loaded_at = clock()
        self._is_full = False

    def read(self, read: Read) -> None:
        """Watch a file from the version that a worker has read."""
        if read.path in self._written or read.path.startswith(self._mesh_own):
            return
        if file := self._files.get(read.path):
            file.is_read_by_load |= read.is_loading
            if read.is_again and not file.is_read_by_load:
                self.written(read.path)
        elif len(self._files) < FILES_LIMIT:
            self._files[read.path] = _File(read.stamp, read.stamp, self._clock(), read.is_loading)
        elif not self._is_full:
            self._is_full = True
            self._say(
                f"the agents have read more than {FILES_LIMIT:,} files, and further ones are not "
                "watched: save an agent file after you change one of those"
            )

    def written(self, path: str) -> None:
        """Do not watch a file until the code changes."""
        self._files.pop(path, None)
        self._written[path] = None
        if len(self._written) > WRITTEN_LIMIT:
            del self._written[next(iter(self._written))]

    def load_begun(self, worker: object) -> None:
        """Note that a worker imports its agents."""
        self._loading.add(worker)

    def load_ended(self, worker: object) -> None:
        """Note that it no longer does."""
        if worker in self._loading:
            self._look(self._clock())
            self._loading.remove(worker)
            self._loaded_at = self._clock()

    def saved(self) -> dict[str, str]:
        """Look at the files, and return the stamps of those that call for a reload."""
        self._look(now := self._clock())
        if self._loading:
            return {}  # A load that every echo cut short would never end.
        return {
            path: file.seen
            for path, file in self._files.items()
            if file.seen not in ("", file.loaded)  # A deletion is no save.
            and now - file.seen_at >= QUIET_S[min(int(file.echoes), ECHOES_LIMIT)]
        }

    def _look(self, now: float) -> None:
        for path, file in list(self._files.items()):
            if (stamp := stamp_of(path)) != file.seen:
                self._note_change(path, file, stamp, now)
            elif not (stamp or file.is_read_by_load) and now - file.seen_at > QUIET_S[-1]:
                del self._files[path]  # Temporary files would use up the limit.

    def _note_change(self, path: str, file: _File, stamp: str, now: float) -> None:
        if stamp and file.seen in ("", file.loaded):
            was_ignored = file.echoes > ECHOES_LIMIT
            if self._loading:
                file.echoes += 1
            elif now - self._loaded_at < ECHO_S:
                file.echoes += LATE_ECHO
            elif not was_ignored or now - file.seen_at >= QUIET_S[-1]:  # Or it never rests.
                file.echoes = 0
            if file.echoes > ECHOES_LIMIT and not was_ignored:
                self._say(
                    f"{os.path.relpath(path)} changes whenever the agents load, so this change "
                    "reloads nothing: if it was yours, save the file again in a few seconds"
                )
        file.seen, file.seen_at = stamp, now
        if file.echoes > ECHOES_LIMIT:
            file.loaded = stamp

    def reloading(self, *, is_new_code: bool) -> None:
        """Note that the agents are about to read the files as they are now."""
        if is_new_code:
            self._written.clear()  # It may only read what the old code wrote.
        for path, file in self._files.items():
            file.loaded = file.seen = stamp_of(path)
