"""A priority queue of deadlines, with at most one deadline for each key."""

import heapq
from collections.abc import Iterator
from typing import Generic, TypeVar

from protocols.machine import Instant

K = TypeVar("K")

SLACK = 64


class Timers(Generic[K]):
    """Deadlines by key. Keys that are due at the same instant fire in the order they were set.

    An entry that was moved or dropped stays in the heap until it reaches the top, or until such
    entries are the greater part of the heap.
    """

    def __init__(self) -> None:
        self._instants: dict[K, tuple[Instant, int]] = {}
        self._heap: list[tuple[Instant, int, K]] = []
        self._serial = 0

    def __len__(self) -> int:
        return len(self._instants)

    def __contains__(self, key: K) -> bool:
        return key in self._instants

    def put(self, key: K, instant: Instant) -> None:
        """Set the deadline of `key` to `instant`, replacing any earlier setting."""
        self._serial += 1
        self._instants[key] = (instant, self._serial)
        heapq.heappush(self._heap, (instant, self._serial, key))
        if len(self._heap) > 2 * len(self._instants) + SLACK:
            self._heap = [(at, serial, k) for k, (at, serial) in self._instants.items()]
            heapq.heapify(self._heap)

    def drop(self, key: K) -> None:
        """Cancel the deadline of `key`, if it has one."""
        self._instants.pop(key, None)

    def next(self) -> Instant | None:
        """Return the earliest deadline, or None if there is none."""
        heap, instants = self._heap, self._instants
        while heap:
            instant, serial, key = heap[0]
            known = instants.get(key)
            if known is not None and known[1] == serial:
                return instant
            heapq.heappop(heap)
        return None

    def due(self, now: Instant) -> Iterator[K]:
        """Remove and yield the keys that are due by `now`, including any set while iterating."""
        while (instant := self.next()) is not None and instant <= now:
            key = heapq.heappop(self._heap)[2]
            del self._instants[key]
            yield key
