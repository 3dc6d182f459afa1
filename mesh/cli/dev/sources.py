"""Notices when the files on disk differ from those that the workers have loaded.

An event only says when to compare. So it does not matter how an editor saves, and a save during a
reload is not missed. Contents are compared, because a project may generate a module whenever it
loads. Only an agent file counts at every save, which lets the user try a failed load again.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress
from pathlib import Path

from mesh.cli.dev.data_files import DataFiles
from mesh.local.workers.dev_channel import Read, checksum_of, stamp_of

LOOK_MS = 500
QUIET_MS = 50
"""A change counts once the files have stayed the same for this long."""
BLANK = ("", "0")
"""The checksums of a missing and an empty file, whose writer gets `LOOK_MS` to finish."""


class Sources:
    """The agent files, the `.env` files, every file that a worker has imported, and `data`."""

    def __init__(
        self, agent_files: Iterable[Path], env_files: Iterable[Path], data: DataFiles
    ) -> None:
        self.data = data
        self._agent_files = set(map(str, agent_files))
        paths = (*self._agent_files, *map(str, env_files))
        self._stamps = {path: self._stamp_of(path) for path in paths}
        self._real_paths = set(map(os.path.realpath, paths))
        self._neighbours: set[str] | None = None

    def imported(self, path: str, stamp: str) -> None:
        """Add a file, as it was when a worker read it."""
        self._stamps.setdefault(path, stamp)
        self._real_paths.add(os.path.realpath(path))

    def read(self, read: Read) -> None:
        """Add a file that a worker has opened, unless it is one of the others."""
        if os.path.realpath(read.path) not in self._real_paths:
            self.data.read(read)

    def expect_new_files(self) -> None:
        """Let a new module count as the next change, because a failed import may have lacked it."""
        self._neighbours = self._modules_nearby()

    async def changed(self) -> list[str]:
        """Wait for a change, and return its files."""
        while True:
            found, saved = await self._settled_differences(), self.data.saved()
            if found or saved:
                break
            known = len(self._stamps)
            async with aclosing(_moments(self._folders())) as moments:
                async for _ in moments:
                    if self._differences() or self.data.saved() or len(self._stamps) != known:
                        break
        self._stamps |= found
        self._neighbours = None
        self.data.reloading(is_new_code=bool(found))
        return sorted({*found, *saved})

    async def _settled_differences(self) -> dict[str, str]:
        before, found = None, self._differences()
        while found and found != before:
            is_blank = any(stamp in BLANK for stamp in found.values())
            await asyncio.sleep((LOOK_MS if is_blank else QUIET_MS) / 1000)
            before, found = found, self._differences()
        return found

    def _stamp_of(self, path: str) -> str:
        return stamp_of(path) if path in self._agent_files else checksum_of(path)

    def _differences(self) -> dict[str, str]:
        new = () if self._neighbours is None else self._modules_nearby() - self._neighbours
        stamps = {path: self._stamp_of(path) for path in (*self._stamps, *new)}
        return {path: stamp for path, stamp in stamps.items() if stamp != self._stamps.get(path)}

    def _folders(self) -> set[str]:
        return set(filter(os.path.isdir, map(os.path.dirname, self._stamps)))

    def _modules_nearby(self) -> set[str]:
        found: set[str] = set()
        for folder in map(Path, self._folders()):
            with suppress(OSError):
                found.update(map(str, (*folder.glob("[!.]*.py"), *folder.glob("*/[!.]*.py"))))
        return found


async def _moments(folders: set[str]) -> AsyncGenerator[None, None]:
    """Yield after each event in these folders, and regularly, as some mounts have no events."""
    with suppress(ImportError, OSError, RuntimeError):  # The system may be out of watches.
        from watchfiles import awatch

        events = awatch(
            *folders, watch_filter=None, recursive=False, debounce=LOOK_MS, step=QUIET_MS,
            rust_timeout=LOOK_MS, yield_on_timeout=True,
        )  # fmt: skip
        async with aclosing(events):
            async for _ in events:
                yield
    while True:
        await asyncio.sleep(LOOK_MS / 1000)
        yield
