"""Notices when somebody else saves a file that the agents have read, such as a prompt.

A folder that a load has listed counts as a file whose contents are the names in it.

The agents' own writes must not reload them, or they might never stop reloading:

- A file that a worker has written reloads nothing. If a load has read it, the user is told of a
  change that no write explains.
- Nor does one that only handlers read, once a worker has read a new version without a reload.
- Workers do not see what their subprocesses and C libraries write. So a change during a load, or
  just after one, may be an *echo* of that load. As echoes add up, the file must stay the same for
  longer, which lets a person finish typing. Beyond `ECHOES_LIMIT` in a row, they are ignored.

A file that an agent reads while it loads, and that its own subprocess rewrites long after the load,
looks like a save.
"""

import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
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
SCRATCH = ("~", "__pycache__", "-journal", "-wal", "-shm")
MESH_OWN = ("mesh.json", "peers/", "cards/")
"""With ``--dir .``, the mesh folder also holds the user's files."""


@dataclass
class _File:
    loaded: str
    """The version that the agents have."""
    seen: str
    seen_at: float
    is_read_by_load: bool
    real_path: str
    """Where its links lead."""
    echoes: float = 0
    may_tell: bool = False
    """Whether the last load has read it, and the user has not heard that it is out of date."""


class DataFiles:
    """The files that workers have read, apart from their modules."""

    def __init__(
        self, folder: Path, say: Callable[[str], None], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._mesh_own = tuple(f"{folder.resolve()}/{name}" for name in MESH_OWN)
        self._say, self._clock = say, clock
        self._files: dict[str, _File] = {}
        self._written: dict[str, float] = {}
        """When a worker last began to write each file, by its real path."""
        self._loading: set[object] = set()
        self._loaded_at = clock()
        self._is_full = False

    def read(self, read: Read) -> None:
        """Watch a file from the version that a worker has read."""
        path, real_path = read.path, os.path.realpath(read.path)
        is_theirs = real_path in self._written and not read.is_loading
        if is_theirs or (real_path + os.sep).startswith(self._mesh_own):
            return
        if file := self._files.get(path):
            file.is_read_by_load |= read.is_loading
            file.may_tell |= read.is_loading
            file.real_path = real_path
            if read.is_again and not file.is_read_by_load:
                self.written(real_path)
        elif len(self._files) < FILES_LIMIT:
            stamp = self._stamp_of(path) if path.endswith(os.sep) else read.stamp
            self._files[path] = _File(
                stamp, stamp, self._clock(), read.is_loading, real_path, may_tell=read.is_loading
            )
        elif not self._is_full:
            self._is_full = True
            self._say(
                f"the agents have read more than {FILES_LIMIT:,} files, and further ones are not "
                "watched: save an agent file after you change one of those"
            )

    def written(self, path: str) -> None:
        """Let a file reload nothing until the code changes."""
        if (file := self._files.get(path)) and not file.is_read_by_load:
            del self._files[path]
        self._written[path] = self._clock()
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
            stamp = self._stamp_of(path, file.loaded)
            if file.real_path in self._written and not path.endswith(os.sep):
                is_explained = now - self._written[file.real_path] < ECHO_S or self._loading
                if stamp != file.seen and not is_explained:
                    self._tell(path, file, "has changed, but a worker has written it too")
                file.loaded = file.seen = stamp
                if not (stamp and file.is_read_by_load):
                    del self._files[path]
            elif stamp != file.seen:
                self._note_change(path, file, stamp, now)
            elif not stamp and now - file.seen_at > QUIET_S[-1]:
                if not file.is_read_by_load:
                    del self._files[path]  # Temporary files would use up the limit.
                elif file.loaded:
                    self._tell(path, file, "is gone")

    def _tell(self, path: str, file: _File, what: str) -> None:
        if file.may_tell:
            file.may_tell = False
            self._say(
                f"{os.path.relpath(path)} {what}. The agents keep what they read as they loaded: "
                "save an agent file to reload them"
            )

    def _stamp_of(self, path: str, loaded: str = "") -> str:
        """A folder's stamp has its names. Those that the agents write stay as in `loaded`."""
        if not (stamp := stamp_of(path)) or not path.endswith(os.sep):
            return stamp
        names, real_path = _names_in(path, stamp), os.path.realpath(path)
        if loaded:
            changed = names ^ set(filter(None, loaded.split(os.sep)))
            names ^= {name for name in changed if os.path.join(real_path, name) in self._written}
        return os.sep + os.sep.join(sorted(names))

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
            file.loaded = file.seen = self._stamp_of(path)
            file.real_path, file.may_tell = os.path.realpath(path), False


@lru_cache(FILES_LIMIT)
def _names_in(folder: str, stamp: str) -> frozenset[str]:
    """Return the names in a folder, without hidden files and those of editors and of SQLite."""
    try:
        names = os.listdir(folder)
    except OSError:
        return frozenset()
    return frozenset(it for it in names if not (it.startswith((".", "#")) or it.endswith(SCRATCH)))
