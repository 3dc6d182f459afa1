r"""Records which blobs a principal may read, in the partition of that principal's name.

    R/PRINCIPAL\0bBLOB   the principal may read the blob; the value is the key of its slot
    R/PRINCIPAL\0sSLOT   the blob that was given this slot last
    R/PRINCIPAL\0n       the number of the next slot

The slots form a ring, so the newest blob replaces the oldest. Repeating a request is harmless.
"""

from typing import Annotated, Literal

import msgspec

from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.rows import PartitionRows
from protocols.wire import NameField

READERS = b"R/"
READABLE_LIMIT = 100_000
"""How many blobs are remembered for one principal."""
BATCH_BLOBS = 256

Action = Literal["check", "allow", "forget"]
BlobName = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]


class BlobAccess(msgspec.Struct, frozen=True, array_like=True, tag="blobs.access"):
    """Checks, grants or ends a principal's access to blobs."""

    principal: NameField
    action: Action
    blobs: Annotated[tuple[BlobName, ...], msgspec.Meta(max_length=BATCH_BLOBS)]


class Unreadable(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `BlobAccess`: the named blobs that the principal was not allowed to read.

    This is the state before the request granted or revoked anything.
    """

    blobs: tuple[BlobName, ...]


def blob_access(partition: Partition, asked: BlobAccess) -> Unreadable:
    """Check, grant or revoke a principal's access to blobs. Return those unreadable before."""
    rows, prefix = partition.rows, READERS + asked.principal.encode() + b"\0"
    unreadable = []
    for blob in asked.blobs:
        key = b"b" + blob.encode()
        if (slot := rows.get(prefix + key)) is None:
            unreadable.append(blob)
            if asked.action == "allow":
                _add(rows, prefix, key)
        elif asked.action == "forget":
            rows.changes[prefix + key] = rows.changes[prefix + slot] = None
    return Unreadable(tuple(unreadable))


def _add(rows: PartitionRows, prefix: bytes, key: bytes) -> None:
    number = int(rows.get(prefix + b"n") or 0)
    slot = b"s%d" % number
    if oldest := rows.get(prefix + slot):
        rows.changes[prefix + oldest] = None
    rows.changes[prefix + slot], rows.changes[prefix + key] = key, slot
    rows.changes[prefix + b"n"] = b"%d" % ((number + 1) % READABLE_LIMIT)
