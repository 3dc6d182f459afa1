"""Peers of a large mesh find their differences by checksums, and so repair the tree."""

import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.events import PeerReset
from protocols.blackboard.log.ops import Op
from protocols.blackboard.log.segments import NO_HEADER, write_segment
from protocols.blackboard.log.version_vectors import Reach
from protocols.blackboard.messages import (
    AskDelta,
    BoardDigest,
    BucketsShown,
    BucketSums,
    Delta,
    Push,
    ShortDigest,
)
from protocols.blackboard.sync import catch_up
from protocols.signals import AwaitVector, VectorAwaited
from protocols.wire import encode
from tests.support.protocols.board_lines import in_a_line, watch
from tests.support.protocols.boards import chain_of, told

COMPARING = ShortDigest | BucketSums | BucketsShown | BoardDigest | AskDelta


def have(boards, key):
    return [boards.value(peer, key) is not None for peer in boards.peers]


def unconfirmed(message):
    return isinstance(message, Push) and message.is_ack_wanted


def add_chains(boards, count):
    """Give all peers so many chains of the last one, in which it no longer writes."""
    writer, parts = boards.peers[-1], []
    for number in range(1, count + 1):
        op = Op(writer.peer, number, 1, f"default/{number}", "register", b"", "put", b"\x01", (), 1)
        parts.append(write_segment(writer.keyring, number, 1, NO_HEADER, [encode(op)]).part())
    push = Push(tuple(parts))
    for peer in boards.peers:
        peer.absorb(peer.board.receive(writer.peer, writer.peer, push, boards.now))


def test_the_bytes_of_a_repair_hardly_grow_with_the_number_of_chains():
    sizes = []
    for chains in (30, 480):
        boards = in_a_line(4)
        add_chains(boards, chains)
        boards.wait(3)
        sent = watch(boards, lambda _, __, message: isinstance(message, Push))
        boards.put(boards.peers[0], "a", 1)
        boards.wait(2)
        assert all(have(boards, "a"))
        sizes.append(max(len(encode(it)) for _, _, it in sent if isinstance(it, COMPARING)))
    assert sizes[1] < 1.2 * sizes[0] < 400


def test_an_idle_peer_compares_ever_more_rarely_and_only_with_neighbours_and_its_stranger():
    boards = in_a_line(12)
    one = boards.peers[0]
    boards.put(one, "a", 1)
    boards.wait(40)
    sent = watch(boards)
    boards.wait(160)
    mine = [(to.peer, type(it)) for sender, to, it in sent if sender is one]
    assert 8 <= len(mine) <= 12
    assert set(mine) == {
        (peer, ShortDigest) for peer in (*one.overlay.neighbours(), one.overlay.stranger)
    }


@pytest.mark.parametrize("kept_back", [object, Push, Push | Delta], ids=["all", "pushes", "ops"])
def test_a_write_passes_a_silent_or_lying_peer_in_about_two_seconds(kept_back):
    boards = in_a_line(12)
    writer, liar = boards.peers[0], boards.peers[2]
    for peer in boards.peers:
        peer.overlay.stranger = None
    boards.wait(60)
    watch(boards, lambda by, _, it: unconfirmed(it) or (by is liar and isinstance(it, kept_back)))
    boards.put(writer, "a", 1)
    assert not any(have(boards, "a")[3:])
    boards.wait(2.2)
    assert all(have(boards, "a"))


def test_the_stranger_reaches_a_peer_whose_neighbours_all_lie():
    boards = in_a_line(12)
    liars = boards.peers[1:3]
    watch(boards, lambda sender, _, message: unconfirmed(message) or sender in liars)
    boards.put(boards.peers[8], "a", 1)
    boards.wait(70)
    assert all(have(boards, "a"))


def test_the_last_of_many_slow_members_may_finish_and_late_ops_count():
    boards, late = in_a_line(5), []
    peer = boards.peers[2]

    def is_lost(sender, receiver, message):
        if receiver is peer and isinstance(message, Delta):
            late.append((sender, message))
        return receiver is peer and isinstance(message, Push | Delta)

    watch(boards, is_lost)
    boards.put(boards.peers[0], "a", 1)
    boards.wait(4)
    assert 2 <= len(late) == len({sender for sender, _ in late})
    sender, delta = late[0]
    boards.carry(peer, peer.board.receive(sender.peer, sender.peer, delta, boards.now))
    assert boards.value(peer, "a") == 1


def test_distant_liars_do_not_keep_a_peer_from_pulling():
    boards = in_a_line(16)
    one, liars = boards.peers[0], boards.peers[9:]
    watch(boards, lambda _, to, it: to in liars or (to is one and isinstance(it, Push)))
    far = (Reach(liars[0].peer, 1, 9),)
    lies = BoardDigest(far, (), b""), BucketsShown(bytes(range(256)), far, (), False)
    for step in range(100):
        liar = liars[step % len(liars)].peer
        for lie in lies:
            boards.carry(one, one.board.receive(liar, liar, lie, boards.now))
        if step == 0:
            boards.put(boards.peers[1], "a", 1)
        boards.wait(0.01)
    assert boards.value(one, "a") == 1


def test_a_liar_gets_whole_digests_ever_more_rarely_and_others_still_get_theirs():
    boards = in_a_line(4)
    one, liar, other = boards.peers[:3]
    sent = watch(boards, lambda *_: True)
    lie = ShortDigest(bytes(128), b"other", 0, b"", b"", 0)
    for member in [liar] * 200 + [other]:
        boards.carry(one, one.board.receive(member.peer, member.peer, lie, boards.now))
        boards.wait(0.1)
    wholes = [to for _, to, message in sent if isinstance(message, BoardDigest)]
    assert wholes == [liar] * 5 + [other]


def test_a_peer_that_has_missed_a_collected_delete_is_reset():
    boards = in_a_line(5)
    one, late = boards.peers[0], boards.peers[-1]
    boards.put(one, "a", 1)
    boards.wait(5)
    boards.part(late)
    watch(boards, lambda sender, receiver, _: late in (sender, receiver))
    boards.write(one, Edit("default/a", "delete"))
    late.board.freshness.member_up = lambda *_: None  # So it does not know that it is behind.
    boards.wait(60)
    assert have(boards, "a") == [False] * 4 + [True]
    watch(boards)
    boards.meet(*boards.peers)
    boards.wait(30)
    assert (any(have(boards, "a")), len(told(late, PeerReset))) == (False, 1)


def test_a_role_that_was_missed_shows_in_the_checksums():
    boards = in_a_line(6)
    one = boards.peers[0]
    boards.put(one, "a", 1)
    boards.wait(5)
    for peer in boards.peers:
        peer.records.clear()
    boards.show_credential(one, chain_of(one.peer, "curator"))
    boards.wait(120)
    assert all("curator" in peer.board.roles_of(one.peer) for peer in boards.peers)


def test_a_waiting_reader_asks_the_neighbours_first_and_then_the_distant_writer():
    boards = in_a_line(12)
    reader, writer = boards.peers[0], boards.peers[9]
    sent = watch(boards, lambda sender, receiver, _: sender is writer and receiver is not reader)
    boards.loses, is_lost = lambda *_: True, boards.loses
    boards.put(writer, "a", 1)
    boards.loses, vector = is_lost, writer.board.catch_up.own_writes()
    boards.tell(reader, AwaitVector(vector))
    boards.wait(0.3)
    assert sent
    assert not any((sender, to) == (reader, writer) for sender, to, _ in sent)
    boards.wait(0.6)
    assert told(reader, VectorAwaited) == [VectorAwaited(vector, True)]


def test_a_vector_that_is_passed_on_names_the_chains_that_have_advanced_last(monkeypatch):
    monkeypatch.setattr(catch_up, "PASSED_CHAINS_LIMIT", 2)
    boards = in_a_line(6)
    for peer in boards.peers:
        boards.put(peer, "a", 1)
        boards.wait(0.01)
    first, lagging = boards.peers[:2]
    watch(boards, lambda _, receiver, __: receiver is lagging)
    boards.put(first, "b", 1)
    last = next(it for it in boards.peers[2:] if boards.value(it, "b"))
    assert not lagging.board.catch_up.includes(last.board.catch_up.seen())
