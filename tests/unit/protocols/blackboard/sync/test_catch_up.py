"""Waiting for a version vector."""

from protocols import board_vectors
from protocols.blackboard.messages import BoardDigest, Delta, Push
from protocols.blackboard.sync import catch_up
from protocols.blackboard.sync.catch_up import CatchUp
from protocols.signals import VECTOR_BYTES_LIMIT, AwaitVector, VectorAwaited
from protocols.wire import encode
from tests.support.protocols.boards import Boards, told


def wait_for(boards, peer, vector):
    boards.carry(peer, peer.board.submit(AwaitVector(vector), boards.now))


def test_missing_ops_are_fetched_before_the_next_round_although_an_answer_is_lost():
    boards = Boards(2)
    one, two = boards.peers
    boards.loses = lambda sender, receiver, message: isinstance(message, Push | Delta)
    boards.put(one, "k", 1)
    wait_for(boards, two, vector := one.board.catch_up.seen())
    boards.wait(0.1)
    assert told(two, VectorAwaited) == []
    boards.loses = lambda *_: False
    boards.wait(0.6)
    assert (told(two, VectorAwaited), boards.value(two, "k")) == ([VectorAwaited(vector, True)], 1)


def test_what_nobody_has_is_given_up_and_leaves_no_timer(monkeypatch):
    monkeypatch.setattr(catch_up, "WAITS_LIMIT", 1)
    boards = Boards(2)
    one = boards.peers[0]
    first, second = (CatchUp.of_dots([(bytes(32), 1, number)]) for number in (1, 2))
    for vector in (first, first, second, b"no vector"):
        wait_for(boards, one, vector)
    boards.wait(6)
    answers = [(each.vector, each.is_reached) for each in told(one, VectorAwaited)]
    assert answers == [(second, False), (b"no vector", True), (first, False)]
    assert one.board.catch_up.deadline() is None


def test_ops_that_do_not_come_are_asked_for_ever_more_rarely():
    boards = Boards(2)
    boards.wait(30)
    boards.sent.clear()
    wait_for(boards, boards.peers[0], CatchUp.of_dots([(bytes(32), 1, 1)]))
    boards.wait(6)
    assert 4 <= sum(isinstance(each, BoardDigest) for each in boards.sent) <= 8


def test_a_vector_fits_its_field_and_always_has_its_peers_own_writes(monkeypatch):
    most = CatchUp.of_dots((bytes([each]) * 32, 2**60, 2**50) for each in range(99))
    assert len(most) <= VECTOR_BYTES_LIMIT
    monkeypatch.setattr(catch_up, "PASSED_CHAINS_LIMIT", 1)
    boards = Boards(2)
    one, two = boards.peers
    boards.loses = lambda sender, receiver, message: sender is one
    boards.put(one, "k", 1)
    boards.wait(0.01)
    boards.put(two, "j", 1)
    assert not two.board.catch_up.includes(one.board.catch_up.seen())


def test_missed_writes_are_passed_on_for_a_while_and_nobody_waits_for_them_again(monkeypatch):
    monkeypatch.setattr(board_vectors, "MISSED_FOR_MS", 20_000)
    boards = Boards(2)
    one, two = boards.peers
    boards.loses = lambda *_: True
    boards.put(one, "k", 1)
    vector = one.board.catch_up.seen()
    for is_reached in (False, False, True):
        wait_for(boards, two, vector := two.board.catch_up.seen(vector))
        assert told(two, VectorAwaited)[-1] == VectorAwaited(vector, is_reached)
        boards.wait(15)


def test_an_inherited_vector_neither_overflows_the_field_nor_displaces_own_writes():
    boards = Boards(2)
    one, two = boards.peers
    boards.loses = lambda *_: True
    boards.put(one, "k", 1)
    inherited = encode([(bytes([each]) * 32, 2**60, 2**50) for each in range(38)])
    wait_for(boards, two, vector := one.board.catch_up.seen(inherited))
    assert 1000 < len(vector) <= VECTOR_BYTES_LIMIT
    assert told(two, VectorAwaited) == []
