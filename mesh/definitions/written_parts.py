"""Says which parts of an entry some work has written, so that a report can tell what is left of it.

A *part* is a number. It stands for one field of a map, or for the `WHOLE` entry, and is odd if that
was removed. An entry for which no parts are given was written as a whole.
"""

from collections.abc import Collection, Iterable
from zlib import crc32

WHOLE, REMOVED = 0, 1
PARTS_LIMIT = 256
"""Beyond this many parts, an entry counts as written as a whole."""


def part_of_field(field: bytes) -> int:
    """Return the part that setting a field writes."""
    return 2 * (crc32(field) + 1)


def note_edit(parts: set[int], action: str, field: str) -> None:
    """Add an attempt's next edit to the parts that it has written of an entry."""
    part = part_of_field(field.encode(errors="replace")) if action in ("set", "unset") else WHOLE
    if action in ("delete", "unset"):
        parts.add(part | REMOVED)
    else:
        parts -= {part | REMOVED, WHOLE | REMOVED}
        parts.add(part)
    if len(parts) > PARTS_LIMIT:
        parts.intersection_update({WHOLE | REMOVED})
        parts.add(WHOLE)


def joined_parts(several: Iterable[Collection[int]]) -> tuple[int, ...]:
    """Return the parts of an entry that some attempts have written, or none for just the whole."""
    parts = {part for each in several for part in each or (WHOLE,)}
    if len(parts) > PARTS_LIMIT:
        parts = {WHOLE} | parts & {WHOLE | REMOVED}
    return () if parts == {WHOLE} else tuple(sorted(parts))
