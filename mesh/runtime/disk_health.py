"""Looks for damage before a request runs into it, and tells operators how the disk is doing.

Nothing here stops a peer or makes it unready. A sync also takes long if its thread waits for a
processor, and load tends to reach all peers at once.
"""

import contextlib
import time
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import trio

from mesh.runtime.driver import CommandSink
from mesh.runtime.ticks import next_tick
from protocols.errors import Refused
from protocols.partitions.commands import CompareReplicas
from protocols.partitions.events import ReplicaRetired
from protocols.partitions.partitions import Partitions
from protocols.partitions.replica.repair import FAULTY

SCRUB_S = 24 * 3600
"""Each partition's replicas are compared once in this time, one partition after the other."""
SETTLE_S = 600
"""A peer starts no comparison for this long after its start."""


class DiskHealth:
    """Has each partition's replicas compared daily, and reports this disk's damage and speed."""

    hears = (ReplicaRetired,)

    def __init__(
        self,
        driver: CommandSink,
        partitions: Partitions,
        sync_s: Callable[[], float | None],
        damaged: Sequence[int],
    ) -> None:
        """`damaged` has the partitions whose replicas were retired as the peer started."""
        self._driver = driver
        self._partitions = partitions
        self._sync_s = sync_s
        self._damaged = set(damaged)
        self._damaged_at = time.time() if damaged else 0.0

    def notify(self, event: msgspec.Struct) -> None:
        """Record that a replica on this disk was retired as faulty, so that `status` reports it."""
        if isinstance(event, ReplicaRetired) and event.reason == FAULTY:
            self._damaged.add(event.partition)
            self._damaged_at = time.time()

    async def run(self) -> None:
        """Start a daily comparison of each partition that this peer leads, until cancelled.

        The wall clock sets the turns, so restarts do not reset them.
        """
        await trio.sleep(SETTLE_S)
        while True:
            count = self._partitions.count or 1
            await next_tick(SCRUB_S / count)
            turn = round(time.time() * count / SCRUB_S) % count
            with contextlib.suppress(Refused):  # Another peer leads it, or it is being compared.
                self._driver.submit(CompareReplicas(turn))

    def status(self) -> dict[str, Any]:
        """Return how long the disk takes to sync, and which replicas on it were damaged.

        This is reported even if the peer seems starved, because slow syncs of its journal do that.
        """
        return {
            "sync_seconds": self._sync_s(),
            "damaged_partitions": sorted(self._damaged),
            "damaged_at": self._damaged_at,
        }
