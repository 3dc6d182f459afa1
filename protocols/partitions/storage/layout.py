"""What the partitions keep in a peer's store; see docs/reference/formats.md.

Space 0 describes the mesh and this peer's replicas. Each replica has two spaces of its own: one
for its Raft log, and one for the rows that the log has been applied to.
"""

import random
from typing import Annotated, TypeVar

import msgspec

from mesh.definitions.limits import UNDECODABLE
from protocols.errors import StorageCorrupt
from protocols.partitions.parameters import PARTITIONS_LIMIT
from protocols.partitions.routes import Generation
from protocols.partitions.storage.store import LAST_KEY, SPACE_LIMIT, Change, Store
from protocols.raft.configuration import Configuration
from protocols.raft.storage import HardState, Snapshot

T = TypeVar("T")

PEER_SPACE = 0
FOUNDING_KEY = b"founding"
ORIGIN_KEY = b"origin"
TENURE_KEY = b"tenure"
REPLICA_PREFIX = b"replica/"
STANDING_PREFIX = b"standing/"
FOUNDING_SPACES = 2 * PARTITIONS_LIMIT
"""The spaces from 1 to this number belong to founding replicas. All others are drawn at random."""
DIGEST_BYTES = 16
LINEAGE_BYTES = 8
"""A refounding keeps this many bytes at the start of the digest."""
PAGE_ROWS = 256
PAGE_BYTES = 1024 * 1024


class Founding(msgspec.Struct, frozen=True, array_like=True):
    """What was fixed when the partitions of a mesh were founded.

    Attributes:
        digest: Identifies the founders, so that partitions of two foundings never mix.
        replication: How many voters a partition has if there are enough peers.
    """

    digest: Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
    partitions: Annotated[int, msgspec.Meta(ge=1, le=PARTITIONS_LIMIT)]
    replication: Annotated[int, msgspec.Meta(ge=3, le=5)]


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """The founding and log positions that a single peer's store had when it was copied.

    The restored peer compares routes with these, to notice that its mesh has grown since.

    Attributes:
        positions: For each partition, the generation, term and index of the copy's last entry.
    """

    founding: Founding
    positions: tuple[tuple[Generation, int, int], ...]


class Segment(msgspec.Struct, array_like=True):
    """Consecutive log entries of one term, which are compacted together."""

    term: int
    entries: int
    size: int


class LogRecord(msgspec.Struct, array_like=True):
    """Where a log is stored, the position that it starts after, and what it holds."""

    space: int
    start_index: int = 0
    start_term: int = 0
    segments: list[Segment] = []


class ReplicaRecord(msgspec.Struct, array_like=True):
    """Everything about one replica but its log entries and its rows.

    Attributes:
        applied: The log position that the rows stand at.
        listed_at: The term and index of the latest configuration that it has stored and that lists
            this replica, or (0, 0).
        retired_with: The latest configuration in its log when it was retired, so that the log need
            not be read again. Older records lack it.
    """

    partition: int
    replica: bytes
    generation: Generation
    log: LogRecord
    rows_space: int
    hard_state: HardState = HardState()
    applied: Snapshot = Snapshot()
    listed_at: tuple[int, int] = (0, 0)
    is_retired: bool = False
    retired_with: Configuration | None = None


class StandingRecord(msgspec.Struct, frozen=True, array_like=True):
    """What comparisons have shown about the rows in one space; see `replica/standing.py`."""

    rows_space: int
    is_independent: bool
    is_disputed: bool


class TenureRecord(msgspec.Struct, frozen=True, array_like=True):
    """When this peer joined, and when it last woke, or 0; see `tenure.py`."""

    joined_ms: int = 0
    slept_ms: int = 0


class RowChanges(msgspec.Struct, frozen=True, array_like=True, tag=0, gc=False):
    """A log entry that changes rows."""

    changes: tuple[Change, ...]


class ChecksumRequest(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A log entry at which every replica computes the checksum of its rows."""


entry_decoder: msgspec.msgpack.Decoder[RowChanges | ChecksumRequest] = msgspec.msgpack.Decoder(
    RowChanges | ChecksumRequest
)


def log_key(index: int) -> bytes:
    """Return the key of a log entry."""
    return index.to_bytes(8, "big")


def new_space(rng: random.Random) -> int:
    """Return a space that has never been used."""
    return rng.randrange(FOUNDING_SPACES + 1, SPACE_LIMIT)


def decode_stored(data: bytes, kind: type[T]) -> T:
    """Decode a value that this peer stored.

    Raises:
        StorageCorrupt: It is not what was stored.
    """
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except UNDECODABLE as error:
        raise StorageCorrupt(
            f"the store of the partitions holds an unreadable {kind.__name__}: {error}"
        ) from None


def read_founding(store: Store) -> Founding | None:
    """Return the founding, or None if this peer has not heard of it yet."""
    data = store.get(PEER_SPACE, FOUNDING_KEY)
    return None if data is None else decode_stored(data, Founding)


def read_origin(store: Store) -> Origin | None:
    """Return the origin, or None unless the store is a refounded copy that no other peer shares."""
    data = store.get(PEER_SPACE, ORIGIN_KEY)
    return None if data is None else decode_stored(data, Origin)


def read_replicas(store: Store) -> list[ReplicaRecord]:
    """Return the records of all replicas in a store, retired ones included."""
    records: list[ReplicaRecord] = []
    start, end = REPLICA_PREFIX, REPLICA_PREFIX + LAST_KEY
    while rows := store.scan(PEER_SPACE, start, end, PAGE_ROWS, PAGE_BYTES):
        records += [decode_stored(row.value, ReplicaRecord) for row in rows]
        start = rows[-1].key + b"\0"
    return records
