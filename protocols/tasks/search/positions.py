"""Reads the lists of one partition's paged-out tasks, newest first, and only as far as needed."""

import heapq
from collections.abc import Callable, Iterator

from protocols.tasks.rows import index
from protocols.tasks.rows.index import Position, listed_key, parsed_listed
from protocols.tasks.rows.kinds import Kind
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.tables import Row

FIRST_PAGE, LONGEST_PAGE = 16, 1024


def rows_in(partition: Partition, range_: bytes, start: bytes = b"") -> Iterator[Row]:
    """Yield the index rows under the key prefix `range_`, from the first or from `start` on.

    They are read in pages that grow.
    """
    start, most = start or range_ + b"\0", FIRST_PAGE
    while page := partition.rows.scan(start, range_ + b"\1", most):
        yield from page
        start, most = page[-1][0] + b"\0", min(4 * most, LONGEST_PAGE)


def positions_in(
    partition: Partition, range_: bytes, before: Position | None
) -> Iterator[Position]:
    """Yield the (time, id) positions in a list that are older than `before`, newest first."""
    start = b"" if before is None else listed_key(range_, *before)
    if before is not None and not before[1]:
        start = listed_key(range_, before[0] - 1, "")
    for key, _ in rows_in(partition, range_, start):
        position = parsed_listed(key)
        if before is None or position < before:
            yield position


def ended_ranges(partition: Partition, skill: str) -> list[bytes]:
    """Return the index key prefixes under which a skill's ended, paged-out tasks are listed."""
    name = skill.encode()
    ranges = [each for each in partition.index.ranges(index.BY_STATE) if each.endswith(name)]
    kinds = zip(ranges, map(Kind.of_range, ranges), strict=True)
    return [range_ for range_, kind in kinds if kind.skill == skill and kind.has_ended]


def ended_positions(
    partition: Partition,
    skill: str,
    before: Position,
    is_wanted: Callable[[Kind], bool] = lambda _: True,
) -> Iterator[Position]:
    """Yield the positions of a skill's ended tasks that are older than `before`, newest first."""
    ranges = [each for each in ended_ranges(partition, skill) if is_wanted(Kind.of_range(each))]
    return heapq.merge(*[positions_in(partition, each, before) for each in ranges], reverse=True)
