"""Measures how much disk space the partition store uses and may use, and tells the core.

The store's file keeps its freed pages, so its use is those that hold data. Its limit is what it
could grow to while a reserve of the file system stays free, or the peer's quota if that is less.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import trio

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.ticks import next_tick
from mesh.storage.store.reader import StoreReader
from protocols.identity import text_id
from protocols.partitions.commands import SpaceMeasured
from protocols.signals import SpaceUse

RESERVE_BYTES = 512 * 1024 * 1024
"""This much of the file system is left for running work, and for the peer's other files."""
RESERVE_SHARE = 10
"""A small file system has a reserve of one part in this many."""
WRITING_BYTES = 64 * 1024 * 1024
"""Freed pages are written through SQLite's log, so a store has room only while this much of the
file system is free, or half of a smaller reserve. Below that, no deletion could give it any."""
IDLE_S, BUSY_S = 1.0, 0.05
"""The time between two measurements, and that time while the store is being written."""
STEPS = 200
"""Disk use and its limit are reported to the core in steps of the limit divided by this."""


def measure(
    used_bytes: int, file_bytes: int, quota_bytes: int, disk: os.statvfs_result
) -> SpaceMeasured:
    """Return how many bytes the partition store uses, and how many the disk or its quota allows.

    A quota of 0 means that none is set.
    """
    if not disk.f_blocks:  # Some file systems do not report their size.
        return SpaceMeasured(used_bytes, quota_bytes or 2**62, bool(quota_bytes))
    free, reserve = disk.f_bavail * disk.f_frsize, _reserve(disk)
    room = max(0, file_bytes + free - reserve) if free >= min(WRITING_BYTES, reserve // 2) else 0
    is_quota = 0 < quota_bytes <= room
    return SpaceMeasured(used_bytes, quota_bytes if is_quota else room, is_quota)


def spare_bytes(used_bytes: int, disk: os.statvfs_result) -> int:
    """Return how many bytes other files may take before the partition store is short of space.

    `used_bytes` is the size of the store's data. The store keeps room to grow by a third, and by as
    much again as the reserve.
    """
    if not disk.f_blocks:
        return 2**62
    return disk.f_bavail * disk.f_frsize - 2 * _reserve(disk) - used_bytes // 3


def _reserve(disk: os.statvfs_result) -> int:
    return min(RESERVE_BYTES, disk.f_blocks * disk.f_frsize // RESERVE_SHARE)


class DiskSpace:
    """Keeps the core informed of its store's space. A measurement takes some microseconds."""

    def __init__(
        self, folder: Path, quota_bytes: int, store: StoreReader, driver: CommandSink
    ) -> None:
        """`folder` holds the partition store. A `quota_bytes` of 0 means that there is none."""
        # The descriptor stays valid if the folder is moved or deleted while the peer runs.
        self._folder = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._quota_bytes = quota_bytes
        self._store = store
        self._driver = driver
        self._latest = self._told = SpaceMeasured(0, 0, False)
        self._due = 0.0
        self.on_spare: Callable[[int], None] = lambda spare_bytes: None
        """Called with `spare_bytes` at each measurement."""

    def close(self) -> None:
        """Close the file descriptor of the store's folder."""
        os.close(self._folder)

    async def run(self) -> None:
        """Measure regularly until cancelled, because other programs fill the disk too."""
        while True:
            await next_tick(IDLE_S)
            if self.measure():
                self._driver.flush()

    def measure(self) -> bool:
        """Measure the disk space unless that was just done, and return whether the core was told.

        The core is told only if the use and the limit have moved by over 1/`STEPS` of the limit.
        """
        if trio.current_time() < self._due:
            return False
        self._due = trio.current_time() + BUSY_S
        disk = os.fstatvfs(self._folder)
        latest = self._latest = measure(*self._store.sizes(), self._quota_bytes, disk)
        self.on_spare(spare_bytes(latest.used_bytes, disk))
        told = self._told
        moved = abs(latest.used_bytes - told.used_bytes) + abs(
            latest.limit_bytes - told.limit_bytes
        )
        if moved * STEPS <= (latest.limit_bytes or latest.used_bytes):
            return False
        self._told = latest
        self._driver.submit(latest)
        return True

    def status(self, core: PeerCore, name_of: Callable[[bytes], str]) -> dict[str, Any]:
        """Return this peer's space, and that of the members that are short of it, for clients."""
        space, latest = core.partitions.space, self._latest
        own = SpaceUse(space.own.level, latest.used_bytes, latest.limit_bytes, latest.is_quota)
        others = [
            {"name": name_of(peer), "id": text_id(peer), **_shown(use)}
            for peer, use in space.scarce.items()
            if peer != core.peer
        ]
        return {"space": _shown(own), "short_of_space": others}


def _shown(use: SpaceUse) -> dict[str, Any]:
    return {
        "level": use.level,
        "used": use.used_bytes,
        "limit": use.limit_bytes,
        "limited_by": "quota" if use.is_quota else "disk",
    }
