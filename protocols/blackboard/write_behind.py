"""Moves the blackboard's changed rows into its store. The journal is the write-ahead log.

A change is durable once it is in the journal, so no client waits for the store. From time to time,
all changed rows are written to the store in one synced transaction, together with a summary of the
state in memory:

1. `WriteBegun` is synced to the journal. The write covers exactly the records before it.
2. The core hands the write to the driver. Its summary has the same number as that record.
3. Once the write has finished, the journal's next checkpoint replaces those records with
   `StoreHolds`.

The first write may hold a whole blackboard that was in memory, so it is made in portions with the
summary last. A store without a summary is empty, whatever rows it has.

At a restart, the peer looks for the number of the store's last write in the journal:

1. If the journal has that number, the peer replays the records after it.
2. Otherwise, if the journal has no `StoreHolds`, the journal is complete. The peer replays all of
   it, and rebuilds the store.
3. Otherwise, if the store is newer than that `StoreHolds`, the journal has lost its end. The peer
   replays the records that the store does not know.
4. Otherwise the store is lost or old. The peer does the same, and reports the loss.

In the last two cases the peer is like one on an old copy of its disk, and members supply the rest.

While 32 MiB wait for a slow disk, writes are refused as `OverFull`, which clients retry. If the
store is rebuilt, a complete earlier one is kept as `superseded-board.db`.

A single write costs about as much as in memory, because its signature and its messages dominate,
but each edit of a large batch costs two to three times as much.

Invariants:
    board-record-outlives-write: A record is in every snapshot until a write that covers it has
        ended.
"""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from protocols.blackboard.commands import WriteRows
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.records import (
    OF_STORE,
    OpsDropped,
    SegmentKept,
    StoreHolds,
    WriteBegun,
)
from protocols.blackboard.storage.rows import ROW_BYTES, SPACE, RowStore
from protocols.blackboard.storage.tables import SUMMARY
from protocols.blackboard.store import Store, Summary
from protocols.blackboard.values.policies import Policies
from protocols.effects import Effect, Perform, Persist
from protocols.errors import StorageCorrupt
from protocols.machine import MILLISECOND_NS, Instant, Now
from protocols.wire import encode

LOST = (
    "the blackboard's store, board.db, is missing or older than the journal, so this peer lacks "
    "entries until other members have sent them. If there are none, restore a backup"
)
_LAST_KEY = b"\xff"
_decode_summary = msgspec.msgpack.Decoder(tuple[int, Summary]).decode


def summary_row(number: int, summary: Summary) -> tuple[bytes, bytes]:
    """Return the key and value of the summary row, which marks write `number` as complete."""
    return SUMMARY, encode((number, summary))


class WriteBehind:
    """Decides when changed rows go to disk, and keeps the journal records not yet covered."""

    def __init__(
        self, store: Store, policies: Policies, disk: RowStore | None, parameters: BoardParameters
    ) -> None:
        """Without a `disk`, everything stays in memory and in the journal."""
        self._store = store
        self._policies = policies
        self._loaded_masks: dict[str, list[bytes]] | None = None
        self._rows = store.replica.rows
        self._disk = disk
        self._parameters = parameters
        self._stored = self._newest = 0
        """The number of the last write that has finished, and the highest number ever used."""
        self._summary: tuple[bytes, bytes] | None = None
        """The summary of the write that is under way."""
        self._rest: bytes | None = None
        """The key at which the next portion of that write begins, or None if there is none."""
        self._covered: list[msgspec.Struct] = []
        self._uncovered: list[msgspec.Struct] = []
        self._uncovered_bytes = 0
        self._replaces_store = False
        self._due: Instant | None = None

    @property
    def backlog_bytes(self) -> int:
        """The bytes of changes that are queued behind the write in progress, or 0 if none is."""
        return self._waiting_bytes if self._summary is not None else 0

    @property
    def written_ms(self) -> int:
        """About when the last write to the store began, as its number shows, or 0 if none has."""
        return self._newest

    @property
    def _waiting_bytes(self) -> int:
        return max(self._rows.recent.size, self._uncovered_bytes)

    def deadline(self) -> Instant | None:
        """Return when the next write to the store is due, or None if none is scheduled."""
        return self._due

    def end_step(self, effects: Iterable[Effect], now: Now) -> tuple[Effect, ...]:
        """Note the records that a step has journalled, and return effects to begin a due write."""
        for effect in effects:
            if type(effect) is Persist and type(effect.record) in OF_STORE:
                self.note(effect.record)
        if self._summary is not None or not self._waiting_bytes or self._disk is None:
            self._due = None
            return ()
        if self._due is None:
            self._due = now.monotonic_ns + self._parameters.write_interval_ns
        if now.monotonic_ns < self._due and self._waiting_bytes < self._parameters.write_bytes:
            return ()
        # By the clock, so that an old copy of the journal does not use a number again.
        self._newest = max(self._newest + 1, now.wall_ns // MILLISECOND_NS)
        begun = WriteBegun(self._newest)
        self._covered, self._uncovered = [*self._uncovered, begun], []
        self._uncovered_bytes, self._due = 0, None
        self._summary = summary_row(self._newest, self._store.summary(self._masks()))
        self._rows.begin_write()
        return Persist(begun, True), Perform(self._portion(b""))

    def note(self, record: msgspec.Struct) -> None:
        """Keep an applied journal record for snapshots, until a write to the store covers it."""
        if self._stored or self._summary is not None:
            self._uncovered.append(record)
            self._uncovered_bytes += _size_of(record)

    def _portion(self, start: bytes) -> WriteRows:
        assert self._summary is not None, "no write is under way"
        layer, most = self._rows.writing, self._parameters.write_bytes
        self._rest = None
        if self._stored:
            return WriteRows(layer.values | dict([self._summary]))
        changes: dict[bytes, bytes | None] = {}
        size = 0
        for key in layer.keys_in(start, _LAST_KEY, most // ROW_BYTES + 2):
            if size > most:
                self._rest = key
                break
            changes[key] = layer.values[key]
            size += ROW_BYTES + len(changes[key] or b"")
        else:
            changes.update([self._summary])
        return WriteRows(changes, clears=not start, keeps_copy=not start and self._replaces_store)

    def written(self) -> WriteRows | None:
        """Handle the end of a `WriteRows` job, and return the write's next portion, or None."""
        assert self._disk is not None, "an answer without a store"
        assert self._summary is not None, "a write has ended that was never begun"
        if self._rest is not None:
            return self._portion(self._rest)
        self._rows.end_write(self._disk)
        self._stored, self._summary, self._covered = self._newest, None, []
        return None

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """Yield the journal records that a restart needs in addition to the store on disk.

        This does not read the store.
        """
        if not self._stored:
            yield from self._store.records(self._rows)
            return
        yield StoreHolds(self._stored)
        yield from self._covered
        yield from self._uncovered

    def open(
        self, journal: Sequence[msgspec.Struct], unread: list[tuple[msgspec.Struct, str]]
    ) -> int | None:
        """Load the store if the journal builds on it. A lost store is added to `unread`.

        Returns:
            How many of the journal's records the store covers, or None if that is unknown.

        Raises:
            StorageCorrupt: The store is damaged.
        """
        row = self._disk.get(SPACE, SUMMARY) if self._disk is not None else None
        try:
            number, summary = _decode_summary(row) if row is not None else (0, None)
        except msgspec.MsgspecError as error:
            raise StorageCorrupt(f"the summary in board.db does not decode: {error}") from None
        places = {
            record.number: at
            for at, record in enumerate(journal, 1)
            if isinstance(record, WriteBegun | StoreHolds)
        }
        self._newest = max([number, *places])
        base = next((each for each in journal if isinstance(each, StoreHolds)), None)
        if number not in places:
            if base is None:
                self._replaces_store = summary is not None
                return 0
            if number < base.number:
                unread.append((base, LOST))
        if summary is not None:
            self._rows.store, self._stored = self._disk, number
            self._store.load(summary)
            self._loaded_masks = summary.masks
        return places.get(number)

    def _masks(self) -> dict[str, list[bytes]]:
        return self._policies.masks(self._store.chains.generations)

    def remasked(self) -> list[str]:
        """After a replay, return the prefixes whose visible writers differ from the stored ones."""
        before, now = self._loaded_masks, self._masks()
        if before is None:
            return []
        return [prefix for prefix in before | now if before.get(prefix) != now.get(prefix)]


def _size_of(record: msgspec.Struct) -> int:
    if isinstance(record, SegmentKept):
        return 4 * ROW_BYTES + len(record.part.hashes) + sum(map(len, record.part.ops))
    return ROW_BYTES * (len(record.ops) if isinstance(record, OpsDropped) else 1)
