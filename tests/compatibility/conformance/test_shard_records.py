"""What commit addc65ee wrote of its shards. The migration has to read these bytes for ever."""

import pytest

from mesh.migration import old_records as old

SHARD, OTHER = b"s" * 32, b"a" * 32
MEMBERS = old.Members(voters=(SHARD, OTHER), learners=())
FROZEN = [
    (
        old.GroupRecord(shard=SHARD, founded=1, life=2, is_doubtful=True, members=MEMBERS),
        "96a567726f7570c420 {S} 0102c39392c420 {S} c420 {A} 90c3",
    ),
    (old.TermRecord(shard=SHARD), "94a47465726dc420 {S} 03c420 {A}"),
    (
        old.EntriesRecord(shard=SHARD, before=4, entries=(old.Entry(term=3, kind=1, data=b"x"),)),
        "94a7656e7472696573c420 {S} 0491930301c40178",
    ),
    (old.PartRecord(shard=SHARD, offset=0, data=b"p"), "94a470617274c420 {S} 00c40170"),
    (
        old.SnapshotRecord(shard=SHARD, index=4, term=3, members=MEMBERS),
        "95a8736e617073686f74c420 {S} 04039392c420 {S} c420 {A} 90c3",
    ),
    (old.DoubtRecord(shard=SHARD), "94a5646f756274c420 {S} 02c2"),
    (old.ClockRecord(shard=SHARD), "93a5636c6f636bc420 {S} fb"),
    (old.DroppedRecord(shard=SHARD), "92a764726f70706564c420 {S}"),
    (
        old.KnownRecord(shard=SHARD, term=3, holders=(SHARD, OTHER)),
        "94a56b6e6f776ec420 {S} 0392c420 {S} c420 {A}",
    ),
]


@pytest.mark.parametrize(("record", "text"), FROZEN, ids=[type(r).__name__ for r, _ in FROZEN])
def test_what_was_written_is_read(record, text):
    frozen = bytes.fromhex(text.format(S=SHARD.hex(), A=OTHER.hex()))
    assert old.custody_decoder.decode(frozen) == record
