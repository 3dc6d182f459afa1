"""Rebuilds the logs of the shards that one peer held, from its ``custody`` records."""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from mesh.migration.old_records import (
    DATA,
    MEMBERS,
    PIECE,
    DroppedRecord,
    EntriesRecord,
    Entry,
    GroupRecord,
    Members,
    PartRecord,
    Reader,
    ShardRecord,
    SnapshotRecord,
    task_decoder,
)

_members_decoder = msgspec.msgpack.Decoder(Members)
_snapshot_decoder = msgspec.msgpack.Decoder(list[bytes])
_batch_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw])


class ShardLog(msgspec.Struct, eq=False):
    """One replica of a shard: a snapshot up to the index `base`, and the entries after it."""

    shard: bytes
    founded: int
    base_members: Members
    base: int = 0
    base_term: int = 0
    snapshot: bytes = b""
    entries: list[Entry] = []

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.base + len(self.entries)

    @property
    def progress(self) -> tuple[int, int]:
        """The term and index of the last entry. A higher value is more up to date."""
        return self.entries[-1].term if self.entries else self.base_term, self.last

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry, or None if the log does not have it."""
        if index == self.base:
            return self.base_term
        return self.entries[index - self.base - 1].term if self.base < index <= self.last else None

    def contains(self, other: "ShardLog") -> bool:
        """Return whether this log is known to start with all of another one."""
        term, last = other.progress
        return self.term_at(last) == term or (last <= self.base and term == self.base_term)

    def voters(self, reader: Reader) -> tuple[bytes, ...]:
        """Return the voters of the latest configuration."""
        changes = (entry.data for entry in reversed(self.entries) if entry.kind == MEMBERS)
        members: Members = next(reader.decode(_members_decoder, changes), self.base_members)
        return members.voters

    def task_records(self, reader: Reader) -> list[msgspec.Struct]:
        """Return what the shard's leaders wrote, including entries that may not be committed."""
        batches = reader.decode(_batch_decoder, self._batches(reader))
        return [record for batch in batches for record in reader.decode(task_decoder, batch)]

    def _batches(self, reader: Reader) -> Iterator[bytes]:
        if self.snapshot:
            yield from next(reader.decode(_snapshot_decoder, [self.snapshot]), ())
        pieces: list[bytes] = []
        term = 0
        for entry in self.entries:
            if entry.term != term:
                pieces.clear()  # Their leader was gone before it had written the rest.
                term = entry.term
            if entry.kind == PIECE:
                pieces.append(entry.data)
            elif entry.kind == DATA:
                yield b"".join((*pieces, entry.data))
                pieces.clear()


def replay(
    records: Iterable[ShardRecord], reader: Reader, start: Sequence[ShardLog] = ()
) -> list[ShardLog]:
    """Return the logs that records lead to, from copies of the logs in `start`."""
    logs = {log.shard: msgspec.structs.replace(log, entries=list(log.entries)) for log in start}
    parts: dict[bytes, bytearray] = {}
    for record in records:
        shard, log = record.shard, logs.get(record.shard)
        match record:
            case GroupRecord():
                logs[shard] = ShardLog(shard, record.founded, record.members)
                parts.pop(shard, None)
            case DroppedRecord():
                logs.pop(shard, None)
            case EntriesRecord() if log is not None and _follows(record, log):
                log.entries[record.before - log.base :] = record.entries
            case PartRecord() if record.offset <= len(parts.setdefault(shard, bytearray())):
                parts[shard][record.offset :] = record.data
            case SnapshotRecord() if log is not None and parts.get(shard):
                _install(log, record, bytes(parts.pop(shard)))
            case EntriesRecord() | PartRecord() | SnapshotRecord():
                reader.skipped += 1
    return list(logs.values())


def _follows(record: EntriesRecord, log: ShardLog) -> bool:
    term = log.term_at(record.before)
    return term is not None and all(term <= entry.term for entry in record.entries[:1])


def _install(log: ShardLog, record: SnapshotRecord, snapshot: bytes) -> None:
    is_prefix = log.term_at(record.index) == record.term
    log.entries = log.entries[record.index - log.base :] if is_prefix else []
    log.base, log.base_term = record.index, record.term
    log.base_members, log.snapshot = record.members, snapshot
