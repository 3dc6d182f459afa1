"""Vectors name a writer's earlier chains by a hash, and peers still know every op of them."""

import msgspec
import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.events import PeerReset
from protocols.blackboard.log import retirement
from protocols.blackboard.log.ops import Op
from protocols.blackboard.log.retirement import name_of
from protocols.blackboard.log.segments import NO_HEADER, write_segment
from protocols.blackboard.log.version_vectors import Retired, encode_vector
from protocols.blackboard.messages import (
    AskDelta,
    AskRetired,
    BoardDigest,
    Push,
    RetiredShown,
    WritersShown,
)
from protocols.blackboard.records import FloorRaised
from protocols.blackboard.storage.rows import SPACE
from protocols.blackboard.storage.tables import SUMMARY
from protocols.blackboard.sync import anti_entropy, retired_lists
from protocols.signals import AwaitVector, VectorAwaited
from protocols.wire import encode
from tests.support.protocols.board_lines import in_a_line
from tests.support.protocols.boards import QUICK, Boards, told

RETIRING = msgspec.structs.replace(QUICK, retire_above=2)
MESHES = pytest.mark.parametrize("make", [Boards, in_a_line])


def reboot(boards, peer, *others, disk=None):
    """Restart a peer's host among these others, or among all."""
    peer.disk_epoch += 1
    peer.restart(boards.now, disk)
    boards.meet(peer, *(others or [each for each in boards.peers if each is not peer]))


def write_in_new_chains(boards, peer, count, *others, key="k"):
    for number in range(count):
        reboot(boards, peer, *others)
        boards.put(peer, f"{key}{number}", number)
    boards.wait(2)


def values(boards, peer, count, key="k"):
    return [boards.value(peer, f"{key}{number}") for number in range(count)]


def delete(boards, peer, key):
    boards.write(peer, Edit(f"default/{key}", "delete"))


def has_tombstones(peer):
    return any(op.is_tombstone for op, _ in peer.board.replica.live())


def cut_off(boards, peer):
    boards.part(peer)
    boards.loses = lambda sender, receiver, _: peer in (sender, receiver)


def heal(boards):
    boards.loses = lambda *_: False
    boards.meet(*boards.peers)


def sent(boards, kind):
    return [each for each in boards.sent if isinstance(each, kind)]


def say(boards, sender, receiver, message):
    """Return what the receiver sends in reply."""
    effects = receiver.board.receive(sender.peer, sender.peer, message, boards.now)
    receiver.board.check()
    return [reply for _, reply in receiver.absorb(effects)]


@MESHES
def test_what_is_sent_and_stored_for_a_write_does_not_grow_with_the_retired_chains(make):
    sizes = []
    for count in (5, 40):
        boards = make(3, RETIRING)
        one, two, _ = boards.peers
        write_in_new_chains(boards, one, count)
        boards.wait(20)
        boards.sent.clear()
        journalled = len(two.disk)
        delete(boards, one, "k0")
        boards.wait(20)
        assert not has_tombstones(two)
        assert not sent(boards, AskRetired)
        sizes.append(
            (
                max(len(encode(each)) for each in boards.sent),
                max(map(len, two.disk[journalled:])),
                len(two.board.cursor()),
                len(two.store.get(SPACE, SUMMARY) or b""),
            )
        )
    assert all(more <= few + 8 for few, more in zip(*sizes, strict=True))


@MESHES
def test_a_write_that_only_an_absent_member_had_is_accepted_into_its_retired_chain(make):
    boards = make(4, RETIRING)
    one, *others, away = boards.peers
    boards.put(one, "early", 1)
    boards.wait(2)
    copy, rows = list(one.disk), one.store.copy()
    boards.loses = lambda _, receiver, __: receiver is not away
    boards.put(one, "unseen", 1)
    (push,) = {encode(it): it for it in sent(boards, Push)[-1:]}.values()
    cut_off(boards, away)
    vector = away.board.catch_up.seen()
    one.store.restore(rows)
    reboot(boards, one, *others, disk=copy)
    write_in_new_chains(boards, one, 6, *others)
    delete(boards, one, "early")
    boards.wait(60)
    assert one.board.digest().retired
    assert (boards.value(away, "unseen"), boards.value(one, "unseen")) == (1, None)
    boards.tell(one, AwaitVector(vector))
    boards.wait(6)
    assert told(one, VectorAwaited) == [VectorAwaited(vector, False)]
    heal(boards)
    boards.wait(60)
    assert told(away, PeerReset)
    for peer in boards.peers:
        assert (boards.value(peer, "unseen"), boards.value(peer, "early")) == (1, None)
        assert peer.board.catch_up.includes(vector)
    assert boards.are_equal
    delete(boards, one, "unseen")
    boards.wait(20)
    assert not has_tombstones(one)
    say(boards, away, one, msgspec.structs.replace(push, is_reconciled=True))
    assert boards.value(one, "unseen") is None


@MESHES
@pytest.mark.parametrize("has_old_copy", [False, True])
def test_a_newcomer_or_a_returning_member_gets_the_live_entries_and_no_deleted_one(
    monkeypatch, make, has_old_copy
):
    monkeypatch.setattr(anti_entropy, "PAGE_CHAINS", 3)
    monkeypatch.setattr(retired_lists, "DELTA_BYTES", 1)
    boards = make(4, RETIRING)
    one, two, three, late = boards.peers
    if not has_old_copy:
        cut_off(boards, late)
    write_in_new_chains(boards, one, 8, *boards.peers[1 : 3 + has_old_copy])
    cut_off(boards, late)
    for number in range(0, 8, 2):
        reboot(boards, two, one, three)
        delete(boards, two, f"k{number}")
    write_in_new_chains(boards, two, 4, one, three, key="later")
    boards.wait(60)
    assert not has_tombstones(one)
    boards.sent.clear()
    heal(boards)
    boards.wait(60)
    assert len(told(late, PeerReset)) == 1
    assert max(len(each.have) for each in sent(boards, AskDelta)) == 3
    for peer in boards.peers:
        assert values(boards, peer, 8) == [None, 1, None, 3, None, 5, None, 7]
        assert values(boards, peer, 4, "later") == [0, 1, 2, 3]
        assert peer.board.digest() == one.board.digest()


@pytest.mark.parametrize("start", ["journal", "checkpoint", "rows that are behind", "backup"])
def test_a_restart_keeps_all_that_is_known_of_retired_chains(start):
    boards = Boards(2, RETIRING)
    one, two = boards.peers
    write_in_new_chains(boards, one, 6)
    boards.wait(10)
    two.is_store_stuck = start == "rows that are behind"
    delete(boards, one, "k1")
    boards.wait(20)
    assert any(each.startswith(encode(FloorRaised(()))[:-1]) for each in two.disk)
    before, disk = two.board.digest(), None
    assert before.retired[0].floor
    if start in ("checkpoint", "backup"):
        records = two.board.snapshot() if start == "checkpoint" else two.board.export()
        disk = [encode(each) for each in records]
    two.store.crash()
    two.restart(boards.now, disk)
    two.board.check()
    assert (two.board.digest(), two.board.unread) == (before, [])
    assert values(boards, two, 6) == [0, None, 2, 3, 4, 5]


def test_a_tasks_vector_is_satisfied_by_exactly_the_ops_that_a_retired_chain_has():
    boards = Boards(2, RETIRING)
    one, two = boards.peers
    write_in_new_chains(boards, one, 6)
    oldest = min(one.board.prefixes())
    assert two.board.catch_up.includes(encode_vector({oldest: 1}))
    assert not two.board.catch_up.includes(encode_vector({oldest: 2}))
    assert not two.board.catch_up.includes(encode_vector({(one.peer, oldest[1] - 1): 1}))


def late_op(writer, generation, sequence=1):
    op = Op(
        writer.peer, generation, sequence, f"default/late{generation}", "register", b"", "put",
        b"\x01", (), 1,
    )  # fmt: skip
    previous = NO_HEADER if sequence == 1 else b"p" * len(NO_HEADER)
    return Push(
        (write_segment(writer.keyring, generation, sequence, previous, [encode(op)]).part(),)
    )


def test_a_peer_passes_on_that_it_has_just_seen_an_op_of_a_retired_chain():
    boards = Boards(3, RETIRING)
    one, two, three = boards.peers
    write_in_new_chains(boards, one, 6)
    say(boards, one, two, late_op(one, 5))
    assert not three.board.catch_up.includes(two.board.catch_up.seen())


def test_a_cursor_resumes_at_another_peer_and_misses_no_change_of_a_retired_chain():
    boards = Boards(3, RETIRING)
    one, two, three = boards.peers
    write_in_new_chains(boards, one, 6)
    delete(boards, one, "k0")
    boards.wait(20)
    cursor = two.board.cursor()
    write_in_new_chains(boards, one, 2, key="new")
    changes, _, is_snapshot = three.board.changes("", cursor, 100, boards.wall_ms)
    assert ([each.key for each in changes], is_snapshot) == (
        ["default/new0", "default/new1"],
        False,
    )
    say(boards, one, three, late_op(one, 5))
    changes, _, is_snapshot = three.board.changes("", cursor, 100, boards.wall_ms)
    assert is_snapshot
    assert "default/late5" in [each.key for each in changes]


def test_a_list_that_has_changed_since_a_vector_named_it_is_still_sent(monkeypatch):
    boards = Boards(2, RETIRING)
    one, two = boards.peers
    write_in_new_chains(boards, one, 6)
    ask = AskRetired((two.board.digest().retired[0].known,))
    say(boards, one, two, late_op(one, 5))
    (shown,) = say(boards, one, two, ask)
    assert name_of(shown.lists[0]) == ask.names[0]
    monkeypatch.setattr(retirement, "RECENT_BYTES", len(shown.lists[0]) + 20)
    say(boards, one, two, late_op(one, 6))
    assert say(boards, one, two, ask) == []


def test_more_gaps_than_a_list_can_name_delay_no_op_and_reset_nobody(monkeypatch):
    monkeypatch.setattr(retirement, "LIST_INTERVALS_LIMIT", 2)
    boards = Boards(4, RETIRING)
    one, two, *_ = boards.peers
    write_in_new_chains(boards, one, 4)
    for peer in boards.peers:
        for generation in (5, 6, *([7] if peer is two else [])):
            say(boards, one, peer, late_op(one, generation, sequence=3))
    boards.wait(60)
    assert [boards.value(peer, "late7") for peer in boards.peers] == [1] * 4
    assert not any(told(peer, PeerReset) for peer in boards.peers)


def naming(writer, *lists):
    named = tuple(Retired(writer.peer, 100, name_of(each)) for each in lists)
    return BoardDigest((), (), b"", retired=named)


@pytest.mark.parametrize("lie", ["no list", "another writer", "a later chain", "many", "large"])
def test_a_member_that_names_a_false_list_is_blamed(monkeypatch, lie):
    monkeypatch.setattr(retired_lists, "KEPT_CHAINS_LIMIT", 3)
    monkeypatch.setattr(retired_lists, "FETCHED_BYTES_LIMIT", 100)
    boards = Boards(2, RETIRING)
    one, liar = boards.peers
    encoded = {
        "no list": b"\xc1",
        "another writer": encode((one.peer, [(1, 1, ())])),
        "a later chain": encode((liar.peer, [(100, 1, ())])),
        "many": encode((liar.peer, [(number, 1, ()) for number in range(4)])),
        "large": encode((liar.peer, [(1, 1, [(number, number) for number in range(3, 99, 2)])])),
    }[lie]
    assert say(boards, liar, one, naming(liar, encoded)) == [AskRetired((name_of(encoded),))]
    assert say(boards, liar, one, RetiredShown((b"not what was asked for",))) == []
    assert not one.blamed
    assert say(boards, liar, one, RetiredShown((encoded,))) == []
    assert [peer for peer, _ in one.blamed] == [liar.peer]


def test_a_list_that_never_comes_is_asked_for_ever_more_rarely_and_holds_up_nobody_else():
    boards = Boards(3, RETIRING)
    one, two, liar = boards.peers
    boards.loses = lambda sender, _, message: sender is liar or isinstance(message, Push)
    write_in_new_chains(boards, two, 6)
    asked = 0
    for _ in range(120):
        asked += len(say(boards, liar, one, naming(liar, b"nothing")))
        boards.wait(0.25)
    assert asked == 5
    assert values(boards, one, 6) == [*range(6)]


def test_only_a_few_distant_members_vectors_wait_and_they_displace_no_neighbours(monkeypatch):
    monkeypatch.setattr(retired_lists, "FETCHES_LIMIT", 1)
    boards = in_a_line(5, RETIRING)
    one, *others = boards.peers
    lists = {peer: encode((peer.peer, [(1, 1, ())])) for peer in others}
    for peer, encoded in lists.items():
        say(boards, peer, one, naming(peer, encoded))
    assert say(boards, others[2], one, RetiredShown((lists[others[2]],))) == []
    (pull,) = say(boards, others[0], one, RetiredShown((lists[others[0]],)))
    assert isinstance(pull, AskDelta)


@pytest.mark.parametrize("has_credential", [True, False])
def test_a_reset_waits_for_the_credential_of_a_departed_writer_only_while_that_helps(
    has_credential,
):
    boards = Boards(4, RETIRING)
    one, two, gone, new = boards.peers
    boards.part(new)
    new.restart(boards.now, [])
    boards.loses = lambda sender, receiver, _: new in (sender, receiver)
    write_in_new_chains(boards, gone, 4, one, two)
    delete(boards, one, "k0")
    boards.put(one, "a", 1)
    boards.wait(40)
    assert not has_tombstones(one)
    boards.part(gone)
    boards.loses = lambda sender, receiver, message: (
        gone in (sender, receiver) or (isinstance(message, WritersShown) and not has_credential)
    )
    boards.meet(one, two, new)
    boards.wait(1 + 20 * has_credential)
    assert len(told(new, PeerReset)) == 1
    assert boards.value(new, "a") == 1
    assert values(boards, new, 4) == ([None, 1, 2, 3] if has_credential else [None] * 4)
