"""Notices when the files on disk differ from those that the workers have loaded.

An event only says when to compare. So it does not matter how an editor saves, and a save during a
reload is not missed.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress
from pathlib import Path

from mesh.local.workers.dev_channel import stamp_of

LOOK_MS = 500
QUIET_MS = 50
"""A change counts once the files have stayed the same for this long."""


class Sources:
    """The agent files, the `.env` files, and every file that a worker has imported."""

    def __init__(self, files: Iterable[Path]) -> None:
        self._stamps = {str(file): stamp_of(str(file)) for file in files}
        self._neighbours: set[str] | None = None

    def imported(self, path: str, stamp: str) -> None:
        """Add a file, as it was when a worker read it."""
        self._stamps.setdefault(path, stamp)

    def expect_new_files(self) -> None:
        """Let a new module count as the next change, because a failed import may have lacked it."""
        self._neighbours = self._modules_nearby()

    async def changed(self) -> list[str]:
        """Wait for a change, and return its files."""
        while not (found := self._differences()):
            known = len(self._stamps)
            async with aclosing(_moments(self._folders())) as moments:
                async for _ in moments:
                    if self._differences() or len(self._stamps) != known:
                        break
        while True:
            await asyncio.sleep(QUIET_MS / 1000)
            before, found = found, found | self._differences()
            if found == before:
                break
        self._stamps |= found
        self._neighbours = None
        return sorted(found)

    def _differences(self) -> dict[str, str]:
        new = () if self._neighbours is None else self._modules_nearby() - self._neighbours
        stamps = {path: stamp_of(path) for path in (*self._stamps, *new)}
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
