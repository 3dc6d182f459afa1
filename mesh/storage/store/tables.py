"""The tables of the partition store, and how a row is kept in them.

All spaces share the table ``rows``. A stored key is the number of the space, in eight big-endian
bytes, followed by the row's key, so a space is one range of the index. The index is separate from
the table because SQLite reads a whole index entry to compare it, and values may be megabytes.
"""

import zlib

from mesh.storage.database import FileKind
from mesh.storage.schema import CREATE_META

SPACE_BYTES = 8

STORE = FileKind(
    name="partition store",
    migrations=(
        (
            CREATE_META,
            "CREATE TABLE rows (id INTEGER PRIMARY KEY, key BLOB, crc INTEGER, value BLOB)",
            "CREATE UNIQUE INDEX rows_by_key ON rows (key)",
            "CREATE TABLE dropped (start BLOB PRIMARY KEY, crc INTEGER) WITHOUT ROWID",
            "INSERT INTO meta VALUES ('is_copy', 0)",
        ),
    ),
    damage_advice="Check the disk. If `mesh partitions` shows a leader for every partition without "
    "this peer, move the file and its -wal file away, and start the peer again: it joins with new "
    "replicas. Otherwise keep the file, because discarding the stores of a majority of the peers "
    "loses data. In that case delete the file journal.stamp beside each damaged store, start all "
    "peers, and run `mesh recover`: it uses the undamaged replicas, and names the partitions that "
    "have none. Only a backup can bring those back",
    # Locks the file for this process, whose connections then share it without system calls.
    vfs="unix-excl",
)


def prefix_of(space: int) -> bytes:
    """Return the bytes that all stored keys of a space start with."""
    return space.to_bytes(SPACE_BYTES, "big")


def space_of(stored_key: bytes) -> int:
    """Return the space that a stored key belongs to."""
    return int.from_bytes(stored_key[:SPACE_BYTES], "big")


def crc_of(stored_key: bytes, value: bytes) -> int:
    """Return a row's CRC-32. It covers the key, so that a value under another key is damage."""
    return zlib.crc32(value, zlib.crc32(stored_key, len(stored_key)))
