"""A backup reads other peers in place of one whose files are damaged."""

from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest

from mesh.archive.stores import Folder
from mesh.backup import live, taking
from mesh.backup.format import BackupError
from mesh.core.routing import BOARD
from mesh.runtime.backups import log_tail
from mesh.runtime.backups.descriptions import Captured, Cut, Source, SpoolStatus, Tail
from protocols.errors import StorageCorrupt
from protocols.partitions.storage.layout import LogRecord, RowChanges, Segment
from protocols.partitions.storage.leader_rows import LeaderRows
from protocols.partitions.storage.store import Change, Row
from protocols.raft.storage import Entry
from protocols.wire import encode
from tests.support.storage.backup_files import MESH

ANNA, BERT = b"a" * 32, b"b" * 32


@pytest.mark.parametrize(("limit", "first"), [(1, 3), (1000, 2)])
async def test_a_tail_has_the_last_values_back_to_damage_or_its_limit(monkeypatch, limit, first):
    def get(space, key):
        if (index := key[-1]) == 2:
            raise StorageCorrupt("a wrong checksum")
        changes = (Change(b"a", b"old"), Change(b"a", key[-1:]), Change(b"b", b"old"))
        return encode(Entry(index, 1, encode(RowChanges(changes))))

    monkeypatch.setattr(log_tail, "TAIL_BYTES", limit)
    rows = LeaderRows(None, 1)
    rows.add(1, [Change(b"b", None)])
    record = SimpleNamespace(log=LogRecord(1, segments=[Segment(1, 5, 0)]), applied=Mock(index=4))
    found = await log_tail.read_tail(Mock(get=get), record, rows)
    assert found == (range(first, 6), {b"a": b"\4", b"b": None})


def peers(statuses, generations=(), boards=(b"", b"")):
    """Return what answers for Anna, who leads, and for Bert."""
    anna = Source(ANNA, "anna", True, Captured(list(generations), (1, 0), boards[0], 9))
    bert = Source(BERT, "bert", True, Captured([], (1, 0), boards[1], 9))

    def ask(verb, arguments):
        if verb == "backup.read":
            return encode(statuses[arguments["peer"] == BERT])
        return msgspec.msgpack.decode(encode(Cut(1, MESH, 3, [anna, bert], {}, [])))

    return ask


@pytest.mark.parametrize(
    ("replica", "index", "fits"),
    [(b"r", 3, True), (b"r", 5, True), (b"r", 2, False), (b"r", 6, False), (b"removed", 4, False)],
)
def test_only_a_follower_within_the_leaders_tail_is_read(replica, index, fits):
    leader = SpoolStatus(0, {}, tails={0: Tail(3, 5, (b"r",))})
    cut = live.LiveCut(peers([leader, SpoolStatus(0, {}, copies={0: (replica, index)})], [(0, 1)]))
    tail = [Row(b"a", encode(b"new")), Row(b"c", encode(None)), Row(b"d", encode(b""))]
    copy = [Row(key, b"old") for key in (b"b", b"c", b"d")]
    cut.rows = lambda source, section: tail if source.peer == ANNA else copy
    cut.wait_until_spooled()
    assert cut.unreadable() == ([] if fits else [0])
    if fits:
        rows = list(cut.partition(cut.cut.sources[0], 0))
        assert rows == [Row(b"a", b"new"), Row(b"b", b"old"), Row(b"d", b"")]


def test_a_damaged_blackboard_is_a_gap_unless_another_peer_has_the_same(tmp_path, monkeypatch):
    monkeypatch.setattr(live.LiveCut, "rows", lambda *_: ())
    damaged, sound, said = SpoolStatus(0, {}), SpoolStatus(0, {BOARD: (0, 0)}), []

    def absent(other, digest):
        ask = peers([damaged, other], boards=(b"same", digest))
        return taking.take_backup(ask, Folder(tmp_path / digest.decode()), 0, said.append).absent

    assert (absent(sound, b"same"), absent(sound, b"other")) == ([], ["anna"])
    assert "anna" in said[0]
    with pytest.raises(BackupError, match="blackboard"):
        absent(damaged, b"same")
