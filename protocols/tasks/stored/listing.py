"""Finds paged-out tasks through the index: those of a list, a task's children, and dead letters.

A list is read newest first from the narrowest facet that its filters allow. Each candidate is then
read and checked against all filters, so a search that no facet serves is a scan. One request reads
a bounded number of candidates, and says how far it got.
"""

import heapq
from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

from protocols.tasks.messages import Selection
from protocols.tasks.replication import index
from protocols.tasks.replication.index import listed_key, parsed, parsed_listed
from protocols.tasks.replication.led_partitions import LedPartitions
from protocols.tasks.replication.partition import Partition
from protocols.tasks.state.task import Task
from protocols.tasks.state.text_search import TextSearch
from protocols.tasks.stored.facets import Kind, children_range, narrowest_facet
from protocols.tasks.stored.reading import Peeked, peek

CANDIDATES_LIMIT = 400
READ_BYTES = 16 * 1024 * 1024
"""How many tasks, and how many of their bytes, one request reads."""
FIRST_PAGE, LONGEST_PAGE = 16, 1024

Position = tuple[int, str]
"""A place in a list: a time of acceptance, and an id."""


class Found(NamedTuple):
    """The first matches of a list, and the last position looked at if there may be more."""

    tasks: list[Peeked]
    searched_to: Position | None


class Listing:
    """Searches the paged-out tasks of one custodian."""

    def __init__(self, partitions: LedPartitions) -> None:
        self._partitions = partitions

    def count(self, is_wanted: Callable[[Kind], bool]) -> int:
        """Return how many paged-out tasks are of the wanted kinds."""
        return sum([led.index.counts[range_] for led, range_ in self._ranges(is_wanted)])

    def _ranges(self, is_wanted: Callable[[Kind], bool]) -> list[tuple[Partition, bytes]]:
        return [
            (led, range_)
            for led in self._partitions.by_number.values()
            for range_ in led.index.ranges(index.BY_STATE)
            if is_wanted(Kind.of_range(range_))
        ]

    def search(
        self,
        only: Selection,
        is_wanted: Callable[[Kind], bool],
        matches: Callable[[Task], bool],
        most: int,
        text: TextSearch | None,
    ) -> Found:
        """Return the newest paged-out tasks of a selection, at most `most`."""
        ranges = self._ranges(is_wanted)
        if facet := narrowest_facet(only):
            ranges = [(led, facet) for led in dict.fromkeys(led for led, _ in ranges)]
        bounds = [(only.until_ns, "")] if only.until_ns else []
        before = min(bounds if only.before is None else [*bounds, only.before], default=None)
        found: list[Peeked] = []
        last, size = None, 0
        for count, (position, number) in enumerate(self._newest_first(ranges, before)):
            if position[0] < only.since_ns:
                break
            is_spent = count >= CANDIDATES_LIMIT or size >= READ_BYTES
            if len(found) >= most or is_spent or (text is not None and text.is_spent):
                return Found(found, last)
            last, led = position, self._partitions.by_number[number]
            peeked = peek(led, position[1], with_input=text is not None)
            if peeked is not None:
                size += peeked.size
                if matches(peeked.task) and (text is None or text.finds(peeked.task)):
                    found.append(peeked)
        return Found(found, None)

    def _newest_first(
        self, ranges: list[tuple[Partition, bytes]], before: Position | None
    ) -> Iterator[tuple[Position, int]]:
        def read(led: Partition, range_: bytes) -> Iterator[tuple[Position, int]]:
            start = range_ + b"\0" if before is None else listed_key(range_, *before)
            if before is not None and not before[1]:
                start = listed_key(range_, before[0] - 1, "")
            for key in _keys(led, range_, start):
                position = parsed_listed(key)
                if before is None or position < before:
                    yield position, led.number

        return heapq.merge(*[read(*each) for each in ranges], reverse=True)

    def newest(
        self, is_wanted: Callable[[Kind], bool], before: Position | None, most: int
    ) -> list[tuple[Position, int]]:
        """Return the positions and partitions of the newest paged-out tasks of the wanted kinds."""
        return list(islice(self._newest_first(self._ranges(is_wanted), before), most))

    def children(self, parent: str, partition: int, most: int) -> list[str]:
        """Return the first paged-out children of a task in this partition."""
        led = self._partitions.by_number.get(partition)
        if led is None or not led.index.exists:
            return []
        range_ = children_range(parent)
        return [parsed(key, 2)[1] for key in islice(_keys(led, range_, range_ + b"\0"), most)]


def _keys(partition: Partition, range_: bytes, start: bytes) -> Iterator[bytes]:
    """Yield the keys of a range from a key on, in pages that grow."""
    most = FIRST_PAGE
    while page := partition.rows.scan(start, range_ + b"\1", most):
        yield from (key for key, _ in page)
        start, most = page[-1][0] + b"\0", min(4 * most, LONGEST_PAGE)
