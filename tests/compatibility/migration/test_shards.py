"""Which tasks the migration finds in the logs of shards and in the peers' own journals."""

import pytest

from mesh.migration.old_journals import PeerState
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
    SnapshotRecord,
    TasksCopiedRecorded,
)
from mesh.migration.shards import Shards
from protocols.machine import Now
from protocols.tasks.records import EndsRecorded, SnapshotsRecorded
from protocols.wire import encode
from tests.support.releases.old_mesh import ended, entry, replica, task

A, B, C = (letter * 32 for letter in (b"a", b"b", b"c"))
ALL = (A, B, C)
NOW = Now(0, 1000)


def peer(me, custody=(), tasks=(), set_aside=()):
    aside = [list(map(encode, set_aside))] if set_aside else []
    return PeerState(me, "", list(map(encode, tasks)), list(map(encode, custody)), set_aside=aside)


def shards_of(*peers, revoked=()):
    return Shards(peers, set(revoked), Reader())


def found(*peers, revoked=()):
    """Each task that is found, with its end."""
    return sorted(
        (copy.id, copy.task.end.state if copy.task.end else "")
        for source in shards_of(*peers, revoked=revoked).sources(NOW)
        for copy in source.copies.values()
    )


def snapshot(index, term, *tasks):
    data = encode([encode([SnapshotsRecorded(tasks)])])
    parts = [PartRecord(A, 0, data[:5]), PartRecord(A, 5, data[5:])]
    return [*parts, SnapshotRecord(A, index, term, Members(ALL))]


def test_a_later_term_beats_a_longer_log():
    common = entry(1, task("common"))
    stale = replica(A, ALL, common, entry(1, task("lost")), entry(1, task("lost too")))
    newer = replica(A, ALL, common, entry(2, task("newer")))
    assert found(peer(A, stale), peer(B, newer)) == [("common", ""), ("newer", "")]


def test_entries_replace_those_that_followed():
    records = replica(A, ALL, entry(1, task("kept")), entry(1, task("replaced")))
    records.append(EntriesRecord(A, 1, (entry(2, task("new")),)))
    assert found(peer(A, records)) == [("kept", ""), ("new", "")]


def test_a_snapshot_keeps_the_entries_after_it():
    records = replica(A, ALL, entry(1, task("forgotten")), entry(1, task("after")))
    assert found(peer(A, records + snapshot(1, 1, task("in it")))) == [("after", ""), ("in it", "")]


def test_pieces_count_only_if_their_leader_wrote_them_all():
    half, whole = entry(1, task("half")).data, entry(2, task("whole")).data
    pieces = Entry(1, PIECE, half[:9]), Entry(2, PIECE, whole[:9]), Entry(2, DATA, whole[9:])
    assert found(peer(A, replica(A, ALL, *pieces))) == [("whole", "")]


def test_a_dropped_replica_and_the_shard_of_a_revoked_peer_are_left_out():
    records = [*replica(A, ALL, entry(1, task("a"))), *replica(B, ALL, entry(1, task("b")))]
    assert found(peer(C, [*records, DroppedRecord(A)]), revoked=[B]) == []


def test_both_foundings_of_a_shard_are_read():
    first, second = (replica(A, ALL, entry(1, task(f"t{n}")), founded=n) for n in (1, 2))
    assert found(peer(A, second), peer(B, first)) == [("t1", ""), ("t2", "")]


def test_a_group_with_more_learners_than_its_release_read_back_is_read():
    group = GroupRecord(A, 1, 0, True, Members((), (*ALL, b"d" * 32)))
    assert found(peer(B, [group, EntriesRecord(A, 0, (entry(1, task("t")),))])) == [("t", "")]


def test_records_that_make_no_sense_are_counted_and_the_rest_is_read():
    records = [*replica(A, ALL, entry(1, task("t")), Entry(1, DATA, b"?")), ["unknown"]]
    reader = Reader()
    shards = Shards([peer(A, [*records, EntriesRecord(A, 9, ())])], set(), reader)
    assert [list(source.copies) for source in shards.sources(NOW)] == [["t"], []]
    assert reader.skipped == 3


def test_a_majority_is_one_of_the_latest_voters():
    others = (A, b"d" * 32, b"e" * 32)
    records = replica(A, ALL)
    assert shards_of(peer(A, records), peer(B, records)).without_majority() == []
    assert shards_of(peer(A, records), peer(B)).without_majority() == [A]
    moved = replica(A, ALL, Entry(1, MEMBERS, encode(Members(others))))
    shards = shards_of(peer(A, moved), peer(B, records))
    assert (shards.without_majority(), shards.holders()) == ([A], set(others))


# Tasks that were proposed to the shard after they had been accepted on one disk.

PROPOSED = [SnapshotsRecorded((task("t"), task("other"))), TasksCopiedRecorded(("t",))]


def test_a_task_in_doubt_is_kept_if_the_shard_lacks_it():
    assert found(peer(A, replica(A, ALL), PROPOSED)) == [("other", ""), ("t", "")]
    assert found(peer(A, tasks=PROPOSED)) == [("other", ""), ("t", "")]


@pytest.mark.parametrize("journal", [PROPOSED, PROPOSED[:1]], ids=["in doubt", "power cut"])
def test_a_task_that_reached_the_shard_is_one_task(journal):
    shard = replica(A, ALL, entry(1, task("t", "done")))
    assert found(peer(A, shard, journal)) == [("other", ""), ("t", "done")]


def test_a_task_that_the_shard_had_and_has_forgotten_stays_gone():
    journal = [*PROPOSED, TasksCopiedRecorded(("t",), is_certain=True)]
    assert found(peer(A, replica(A, ALL), journal)) == [("other", "")]


def test_a_task_that_went_on_unreplicated_after_all_is_read_as_that():
    certain = TasksCopiedRecorded(("t",), is_certain=True)
    journal = [*PROPOSED, certain, SnapshotsRecorded((task("t"),)), EndsRecorded(5, (ended("t"),))]
    assert found(peer(A, tasks=journal)) == [("other", ""), ("t", "done")]


# Records that were set aside.

ASIDE = replica(A, ALL, entry(1, task("common")), entry(1, task("aside")))


def test_a_log_that_only_exists_set_aside_is_read():
    assert found(peer(A, set_aside=ASIDE)) == [("aside", ""), ("common", "")]


def test_set_aside_entries_continue_the_log_that_stayed():
    stayed = replica(A, ALL, entry(1, task("common")))
    more = [EntriesRecord(A, 1, (entry(1, task("aside")),))]
    assert found(peer(A, stayed, set_aside=more)) == [("aside", ""), ("common", "")]


def test_tasks_that_a_later_leader_never_had_run():
    later = replica(A, ALL, entry(1, task("common")), entry(2, task("later")))
    assert found(peer(A, later, set_aside=ASIDE)) == [("aside", ""), ("common", ""), ("later", "")]


def test_tasks_that_a_later_leader_may_have_finished_are_paused():
    later = [*replica(A, ALL), *snapshot(9, 2, task("common"))]
    assert found(peer(A, later, set_aside=ASIDE)) == [("aside", "dead"), ("common", "")]


def test_tasks_that_the_same_leader_has_forgotten_stay_gone():
    later = [*replica(A, ALL), *snapshot(9, 1, task("common"))]
    assert found(peer(A, later, set_aside=ASIDE)) == [("common", "")]
