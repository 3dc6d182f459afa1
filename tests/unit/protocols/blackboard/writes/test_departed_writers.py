"""The credential of a peer that has left is kept only as long as something needs it."""

import pytest

from protocols.blackboard.records import WriterKnown
from protocols.blackboard.writes import writers
from protocols.credentials import ROLE_NO_REPLICAS
from protocols.signals import LEFT, MemberDown, MemberForgotten
from protocols.wire import encode
from tests.support.protocols.boards import Boards, Peer
from tests.support.protocols.members import up


def join(boards, seed, *members):
    peer = Peer(seed)
    boards.by_id[peer.peer] = peer
    peer.board.restore([], boards.now)
    boards.meet(*members, peer)
    return peer


def tell(boards, peer, *signals):
    for signal in signals:
        boards.carry(peer, peer.board.submit(signal, boards.now))


def depart(boards, gone, *members, reason=LEFT):
    for peer in members:
        tell(boards, peer, MemberDown(gone.peer, "gone", 1, reason), MemberForgotten(gone.peer))


def credentials(peer):
    return [each.credential for each in peer.board.snapshot() if isinstance(each, WriterKnown)]


def test_peers_that_came_and_went_leave_room_for_new_writers(monkeypatch):
    monkeypatch.setattr(writers, "WRITERS_LIMIT", 4)
    boards = Boards(2)
    one, other = boards.peers
    for seed in range(10, 15):
        depart(boards, join(boards, seed, one, other), one, other)
    assert credentials(one) == [other.credential, Peer(14).credential]
    late = join(boards, 20, one)
    boards.put(late, "default/k", 1)
    depart(boards, late, one)
    boards.wait(20)
    assert boards.value(other, "default/k") == 1


@pytest.mark.parametrize("why", ["wrote", "died", "has a role", "is back"])
def test_a_credential_that_is_needed_is_kept(why):
    boards = Boards(1)
    (one,), gone = boards.peers, Peer(9)
    boards.by_id[gone.peer] = gone
    gone.roles = ("auditor",) if why == "has a role" else ()
    gone.restart(boards.now)
    boards.meet(one, gone)
    if why == "wrote":
        boards.put(gone, "default/k", 1)
    tell(boards, one, MemberDown(gone.peer, "gone", 1, "dead" if why == "died" else LEFT))
    if why == "is back":
        boards.meet(one, gone)
    tell(boards, one, MemberForgotten(gone.peer))
    depart(boards, join(boards, 10, one), one)
    assert gone.credential in credentials(one)


def test_lacking_the_right_to_hold_replicas_is_no_reason_to_keep_a_credential():
    boards = Boards(1)
    (one,), gone = boards.peers, Peer(9)
    boards.by_id[gone.peer] = gone
    gone.roles = (ROLE_NO_REPLICAS,)
    gone.restart(boards.now)
    boards.meet(one, gone)
    depart(boards, gone, one)
    depart(boards, join(boards, 10, one), one)
    assert gone.credential not in credentials(one)


def test_a_write_that_turns_up_after_its_writer_was_forgotten_is_accepted():
    boards = Boards(2)
    one, other = boards.peers
    gone = join(boards, 9, one, other)
    boards.loses = lambda sender, receiver, message: receiver is other
    boards.put(gone, "default/k", 1)
    depart(boards, gone, one, other)
    boards.loses = lambda sender, receiver, message: False
    depart(boards, join(boards, 10, other), other)
    assert gone.credential not in credentials(other)
    boards.wait(20)
    assert boards.value(other, "default/k") == 1


def test_a_peer_that_left_before_a_restart_is_dropped_with_the_next_one():
    boards = Boards(2)
    one, other = boards.peers
    depart(boards, join(boards, 8, one), one)
    one.restart(boards.now)
    assert len(credentials(one)) == 2
    depart(boards, join(boards, 9, one), one)
    assert credentials(one) == [other.credential, Peer(9).credential]


def test_a_writer_whose_record_is_unknown_is_asked_for_its_credential():
    boards = Boards(1)
    (one,), gone = boards.peers, Peer(9)
    boards.by_id[gone.peer] = gone
    tell(boards, gone, up(one.peer))
    boards.put(gone, "default/k", 1)
    depart(boards, gone, one)
    late = join(boards, 10, one)
    boards.peers.append(late)
    boards.wait(20)
    assert boards.value(late, "default/k") == 1


def test_a_peer_that_has_forgotten_others_does_not_reuse_op_numbers_after_a_restart():
    boards = Boards(2)
    one, other = boards.peers
    boards.put(one, "default/k", 1)
    for seed in (8, 9):
        depart(boards, join(boards, seed, one), one)
    one.restart(boards.now, [encode(record) for record in one.board.snapshot()])
    boards.meet(one, other)
    boards.wait(3)
    boards.put(one, "default/k", 2)
    assert len(one.board.prefixes()) == 2
