"""The tables of the partition store, and how a row is kept in them.

All spaces share the table ``rows``. A stored key is the number of the space, in eight big-endian
bytes, followed by the row's key, so a space is one range of the index. The index is separate from
the table because SQLite reads a whole index entry to compare it, and values may be megabytes.

A long value is compressed if that makes it shorter. Most such values are log entries, which repeat
the options of a whole batch of tasks.
"""

import zlib

import lz4.block

from mesh.storage.database import FileKind
from mesh.storage.schema import CREATE_META

SPACE_BYTES = 8
COMPRESSED = 1 << 32
"""Added to the CRC of a row whose value is compressed."""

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
        (),  # From version 2 on, values may be compressed.
        (),  # From version 3 on, children may be stored apart from their callers.
        (),  # From version 4 on, there may be actors, channels and topics.
        (),  # From version 5 on, there may be access tokens, and runs that their holders own.
        (),  # From version 6 on, the mesh version says which rows there may be.
    ),
    damage_advice="Check the disk, and start the peer again: it gives up the damaged replicas that "
    "other peers can rebuild. The rest of this applies only if it stops again. "
    "If `mesh partitions` shows a leader for every partition without "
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


def crc_of(stored_key: bytes | bytearray, value: bytes) -> int:
    """Return a row's CRC-32. It covers the key, so that a value under another key is damage."""
    return zlib.crc32(value, zlib.crc32(stored_key, len(stored_key)))


def long_row(stored_key: bytearray, value: bytes) -> tuple[bytearray, int, bytes]:
    """Return the columns of a row whose value is long enough for compression to pay off."""
    short = lz4.block.compress(value)
    if len(short) >= len(value):
        return stored_key, crc_of(stored_key, value), value
    return stored_key, _crc_of_compressed(stored_key, short), short


def value_in(stored_key: bytes, crc: object, stored: bytes) -> bytes | None:
    """Return the value of a row, or None if its checksum is wrong."""
    if crc == crc_of(stored_key, stored):
        return stored
    if crc != _crc_of_compressed(stored_key, stored):
        return None
    try:
        return bytes(lz4.block.decompress(stored))
    except (lz4.block.LZ4BlockError, ValueError):
        return None


def _crc_of_compressed(stored_key: bytes | bytearray, short: bytes) -> int:
    """Return a CRC that differs from the plain one in all its bits, and not only in the flag."""
    return COMPRESSED + (crc_of(stored_key, short) ^ (COMPRESSED - 1))
