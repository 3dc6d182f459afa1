"""Groups of rows that share a prefix, and are discarded together; see docs/reference/formats.md.

    N/          the last number that was given out
    G/PREFIX    the rows with this prefix are no longer used, and are being deleted

An actor's memory, a subscription and a reaction each have a number in their prefix. No number is
given out twice, so a successor does not see the rows that `expiry/discarded.py` has yet to delete.
"""

from protocols.tasks.rows.index import number_key
from protocols.tasks.rows.rows import PartitionRows

LAST_NUMBER, GARBAGE = b"N/", b"G/"


def new_number(rows: PartitionRows) -> int:
    """Allocate a number that this partition has never used."""
    number = int(rows.get(LAST_NUMBER) or b"0", 16) + 1
    rows.changes[LAST_NUMBER] = number_key(number)
    return number


def mark_discarded(rows: PartitionRows, prefix: bytes) -> None:
    """Store that the rows with a prefix are to be deleted. The caller tells `DiscardedRows`."""
    rows.changes[GARBAGE + prefix] = b""
