"""The checksum by which the replicas of a partition are compared."""

from collections.abc import Iterable
from hashlib import blake2b

from protocols.partitions.storage.store import Row

CHECKSUM_BYTES = 16
DAMAGED = b"damaged"
"""Stands for the checksum of rows that cannot be read. No real checksum has this length."""


def checksum_of(rows: Iterable[Row]) -> bytes:
    """Return the checksum of rows that come in the order of their keys."""
    digest = blake2b(digest_size=CHECKSUM_BYTES)
    for row in rows:
        digest.update(len(row.key).to_bytes(4, "big") + len(row.value).to_bytes(4, "big"))
        digest.update(row.key)
        digest.update(row.value)
    return digest.digest()
