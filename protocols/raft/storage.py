"""What a replica keeps on disk, and the interface through which it reads and writes it."""

from collections.abc import Sequence
from typing import Protocol

import msgspec

from protocols.raft.configuration import Configuration, ReplicaIdField
from protocols.wire import CountField

ENTRY_OVERHEAD_BYTES = 24
"""The bytes added to each entry's size, so that byte limits also bound empty entries."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A log entry. A leader's first entry and configuration entries have no data."""

    index: CountField
    term: CountField
    data: bytes = b""
    configuration: Configuration | None = None


def entry_size(entry: Entry) -> int:
    """Return the size of an entry in bytes, as all byte limits measure it, with its overhead."""
    size = ENTRY_OVERHEAD_BYTES + len(entry.data)
    if (listed := entry.configuration) is not None:
        size += sum(map(len, listed.voters + listed.learners + listed.outgoing))
    return size


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The current term and the vote cast in it. The commit index is not stored."""

    term: CountField = 0
    vote: ReplicaIdField | None = None


class Snapshot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A snapshot's metadata: the index and term of its last entry, and the configuration there."""

    index: CountField = 0
    term: CountField = 0
    configuration: Configuration = Configuration()


class Write(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One atomic change to the store. Writes must become durable in the order of their numbers.

    Attributes:
        number: counts from 1 for each `Replica` object.
        hard_state: the new term and vote, or None if they are unchanged.
        snapshot: if set, the host first drops the whole log and replaces its state machine
            with the snapshot that it has received.
        entries: the host then deletes every entry from the index of the first of these
            onwards, and appends them.
    """

    number: int
    hard_state: HardState | None
    snapshot: Snapshot | None
    entries: tuple[Entry, ...]


class LogStore(Protocol):
    """Synchronous read access to the stored log.

    The store must show a write by the time the host reports it as synced, and may show
    it earlier. Between any two calls to the replica, the host may compact entries that it
    has applied durably and reported as applied.
    """

    def first_index(self) -> int:
        """Return the index after the last compacted entry; 1 if nothing was compacted."""

    def last_index(self) -> int:
        """Return the index of the last entry; `first_index() - 1` if there is none."""

    def term(self, index: int) -> int:
        """Return the term of a stored entry or of the last compacted one; 0 for index 0."""

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry]:
        """Return at least one entry from `low` on, and none from `high` on.

        `max_bytes` says roughly how much the replica can use; it discards any excess.
        """
