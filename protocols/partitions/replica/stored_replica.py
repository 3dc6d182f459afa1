"""One replica as it is on disk: its record, its log and its rows.

A change shows in memory at once and reaches the disk with the next write. The record is saved in
the same write as the entries and rows that it describes, so they always agree.
"""

import contextlib
from collections.abc import Iterator
from collections.abc import Set as AbstractSet

import msgspec

from mesh.definitions.limits import UNDECODABLE
from protocols.errors import StorageCorrupt
from protocols.partitions.membership.lost_majority import Condition
from protocols.partitions.replica.inspection import Inspection
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.stored_log import StoredLog
from protocols.partitions.routes import NONCE_BYTES, Generation, Route
from protocols.partitions.storage.layout import (
    PAGE_BYTES,
    PEER_SPACE,
    REPLICA_PREFIX,
    LogRecord,
    ReplicaRecord,
    RowChanges,
    entry_decoder,
    new_space,
)
from protocols.partitions.storage.store import Change, ChangeRows, DropSpace
from protocols.raft.configuration import Configuration
from protocols.raft.storage import Entry, HardState, Snapshot
from protocols.wire import encode


class StoredReplica:
    """The durable state of a replica, running or retired.

    Attributes:
        is_changed: Whether its record has changed since it was saved.
        inspection: The search for damage, if one has begun since its log or rows last changed.
    """

    def __init__(self, record: ReplicaRecord, context: ReplicaContext) -> None:
        self.record = record
        self._context = context
        self._writes = context.writes
        self.log = StoredLog(record.log, context)
        self.is_changed = False
        self.inspection: Inspection | None = None
        self._last_write = 0
        """The number of the last write that changes its log or rows."""
        self._unapplied_keys: set[bytes] | None = None
        """The keys that its unapplied entries change, if they were read since the last change."""
        self._configurations: list[Entry] = []
        """The unapplied entries that change the configuration. They are kept in memory, because
        the store lacks the entries of a write that has not ended."""
        if not record.is_retired:
            self._configurations = self._read_configurations()
        elif record.retired_with is None:
            # Only an older record needs its log. Damage to a retired log must not stop the peer.
            with contextlib.suppress(StorageCorrupt):
                self._configurations = self._read_configurations()

    @classmethod
    def create(
        cls, partition: int, generation: Generation, context: ReplicaContext
    ) -> "StoredReplica":
        """Create an empty replica with an id that has never been used."""
        rng = context.rng
        replica = context.me + rng.randbytes(NONCE_BYTES)
        log = LogRecord(new_space(rng))
        stored = cls(ReplicaRecord(partition, replica, generation, log, new_space(rng)), context)
        stored._sync()
        return stored

    @classmethod
    def create_sole_voter(
        cls, partition: int, generation: Generation, context: ReplicaContext
    ) -> "StoredReplica":
        """Create the only voter of a new generation that has no rows."""
        stored = cls.create(partition, generation, context)
        start = Snapshot(1, 1, Configuration.of([stored.record.replica]))
        stored.install(start, new_space(context.rng))
        stored.append(HardState(1), ())
        return stored

    @property
    def is_listed(self) -> bool:
        """Whether it has stored a configuration that lists it. If not, it has never had a vote."""
        return self.record.listed_at > (0, 0)

    @property
    def is_complete(self) -> bool:
        """Whether it has a state of the partition. A new replica has none until its snapshot."""
        return self.record.applied.index > 0

    @property
    def condition(self) -> Condition:
        """Whether it can be read, as far as that is known."""
        return Condition.SOUND if self.inspection is None else self.inspection.condition

    @property
    def progress(self) -> tuple[Generation, int, int]:
        """The generation, term and index of its last entry. A higher value is more up to date."""
        last = self.log.last_index()
        return self.record.generation, self.log.term(last), last

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in its log."""
        latest = self._configurations[-1].configuration if self._configurations else None
        return self.record.retired_with or latest or self.record.applied.configuration

    def is_removed_by(self, route: Route) -> bool:
        """Return whether a route proves that this replica has been removed for good.

        A route holds a committed configuration, and its leader has committed in its own term. So
        a route that is not older than the configuration that lists the replica is also later in
        the log than the entry that added it.
        """
        record = self.record
        return (
            self.is_listed
            and route.generation == record.generation
            and (route.term, route.configuration_index) >= record.listed_at
            and record.replica not in route.replicas
        )

    def has_rows(self, keys: AbstractSet[bytes]) -> bool | None:
        """Return whether one of these keys is in its rows or its unapplied entries, if known.

        Their absence is not known during a write, because the store does not show the write yet.
        """
        store, space = self._context.store, self.record.rows_space
        if any(store.get(space, key) is not None for key in keys):
            return True
        if self._last_write > self._writes.written:
            return None
        if self._unapplied_keys is None:
            contents = (entry_decoder.decode(each.data) for each in self._unapplied() if each.data)
            commits = (each for each in contents if isinstance(each, RowChanges))
            try:
                self._unapplied_keys = {change.key for each in commits for change in each.changes}
            except UNDECODABLE:
                return None
        return not self._unapplied_keys.isdisjoint(keys)

    def inspect(self, max_bytes: float) -> int:
        """Check about this much more of it for damage, and return how much was read."""
        if self.inspection is None:
            self.inspection = Inspection(self.record, self._context, self._last_write)
        return self.inspection.advance(max_bytes)

    # What Raft has written.

    def install(self, snapshot: Snapshot, rows_space: int) -> None:
        """Replace the rows by those of a snapshot, and start the log after it."""
        record = self.record
        self._writes.add(DropSpace(record.rows_space))
        record.rows_space, record.applied = rows_space, snapshot
        self.log.reset(snapshot.index, snapshot.term, new_space(self._context.rng))
        self._configurations.clear()
        self._note(snapshot.configuration, snapshot.term, snapshot.index)
        self._note_change()
        self._sync()

    def append(self, hard_state: HardState | None, entries: tuple[Entry, ...]) -> None:
        """Store a new term or vote, new entries, or both."""
        if hard_state is not None:
            self.record.hard_state = hard_state
        if entries:
            self.log.append(entries)
            self._note_change()
            while self._configurations and self._configurations[-1].index >= entries[0].index:
                self._configurations.pop()
        for entry in entries:
            if entry.configuration is not None:
                self._configurations.append(entry)
                self._note(entry.configuration, entry.term, entry.index)
        self._sync()

    def apply(self, last: Snapshot, changes: list[Change], needed: int) -> None:
        """Apply the changes of the entries up to `last`, and compact the log.

        This asks for no sync, because the log still has the entries if the write is lost.
        """
        record = self.record
        if changes:
            self._writes.add(ChangeRows(record.rows_space, tuple(changes)))
        self.log.compact(record.applied.index, needed)
        record.applied = last
        self._configurations = [each for each in self._configurations if each.index > last.index]
        self._note_change()
        self.is_changed = True

    def expire_log(self, index: int) -> None:
        """Delete some of the applied entries up to an index that the log still has."""
        self.log.expire(index)
        self._note_change()
        self.is_changed = True

    # The end of its life.

    def retire(self) -> None:
        """Make sure that it never runs again."""
        self.record.retired_with = self.configuration
        self.record.is_retired = True
        self._sync()

    def recover(self, generation: Generation) -> None:
        """Become the only voter of a new generation, under a new id and with the same data.

        The whole log is kept. Entries that this replica has not seen committed may have been.
        """
        self._save(None)
        replica = self._context.me + self._context.rng.randbytes(NONCE_BYTES)
        self.record = msgspec.structs.replace(
            self.record, replica=replica, generation=generation, is_retired=False, retired_with=None
        )
        term, index = self.record.hard_state.term + 1, self.log.last_index() + 1
        self.append(HardState(term), (Entry(index, term, b"", Configuration.of([replica])),))

    def delete(self) -> None:
        """Delete the record, the log and the rows."""
        self._save(None)
        self._writes.add(DropSpace(self.record.log.space))
        self._writes.add(DropSpace(self.record.rows_space))

    def save(self) -> None:
        """Add the record to the write that is about to start."""
        self._save(encode(self.record))

    def _read_configurations(self) -> list[Entry]:
        return [each for each in self._unapplied() if each.configuration is not None]

    def _unapplied(self) -> Iterator[Entry]:
        index, end = self.record.applied.index + 1, self.log.last_index() + 1
        while index < end:
            entries = self.log.entries(index, end, PAGE_BYTES)
            yield from entries
            index = entries[-1].index + 1

    def _save(self, value: bytes | None) -> None:
        self.is_changed = False
        change = Change(REPLICA_PREFIX + self.record.replica, value)
        self._writes.add(ChangeRows(PEER_SPACE, (change,)))

    def _note_change(self) -> None:
        self.inspection, self._last_write = None, self._writes.collecting
        self._unapplied_keys = None

    def _sync(self) -> None:
        self.is_changed = True
        self._writes.require_sync()

    def _note(self, configuration: Configuration, term: int, index: int) -> None:
        if self.record.replica in configuration.members:
            self.record.listed_at = max(self.record.listed_at, (term, index))
