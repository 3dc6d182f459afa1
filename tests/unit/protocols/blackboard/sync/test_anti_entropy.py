"""A liar that never comes to the end of its answers keeps nobody from asking others."""

import msgspec

from protocols.blackboard.commands import Edit
from protocols.blackboard.log.version_vectors import Reach
from protocols.blackboard.messages import (
    AskDelta,
    BoardDigest,
    Delta,
    Described,
    Frontier,
    FrontierShown,
    Push,
)
from protocols.blackboard.sync.anti_entropy import Turns
from protocols.blackboard.sync.statements import FRONTIER_DOMAIN
from protocols.machine import SECOND_NS
from protocols.wire import encode
from tests.support.protocols.boards import Boards, Peer


class Hanging:
    """A liar that always knows more, and tells it as slowly as anybody will wait."""

    def __init__(self, boards: Boards, liar: Peer) -> None:
        self._boards = boards
        self._liar = liar
        self._wants: list[AskDelta] = []
        self._told = 0
        boards.loses = self._loses

    def _loses(self, sender: Peer, receiver: Peer, message: msgspec.Struct) -> bool:
        if receiver is self._liar and isinstance(message, AskDelta):
            self._wants.append(message)
        return self._liar in (sender, receiver) or isinstance(message, Push)

    def say(self, to: Peer, message: msgspec.Struct) -> None:
        me = self._liar.peer
        self._boards.carry(to, to.board.receive(me, me, message, self._boards.now))

    def hang(self, on: Peer, seconds: int, digest: BoardDigest, pieces: int) -> None:
        """For so long it says every second what it has, and answers at the last moment."""
        for second in range(seconds):
            self.say(on, digest)
            if self._wants and second % 4 == 0:
                want = self._wants.pop()
                self._told += 1
                described = (Described(self._liar.peer, 1, self._told, self._told, ()),)
                is_more = self._told % pieces != 0
                self.say(on, Delta(want.session, (), described, is_more))
            self._boards.wait(1)


def test_a_liar_with_endless_answers_keeps_nobody_from_asking_others() -> None:
    boards = Boards(3)
    one, late, liar = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    hanging = Hanging(boards, liar)
    boards.put(one, "b", 1)
    far = (*one.board.digest().vector, Reach(liar.peer, 1, 1 << 40))
    digest = BoardDigest(far, (), bytes(16))
    hanging.hang(late, 3, digest, pieces=1 << 40)
    assert boards.value(late, "b") is None
    hanging.hang(late, 90, digest, pieces=1 << 40)
    assert boards.value(late, "b") == 1


def test_a_liar_that_never_ends_its_resets_keeps_nobody_from_being_reset() -> None:
    boards = Boards(3)
    one, late, liar = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    boards.part(late)
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(40)
    assert not list(one.board.replica.live())
    hanging = Hanging(boards, liar)
    boards.meet(late, liar)
    floor = one.board.digest().floor
    far = (*one.board.digest().vector, Reach(liar.peer, 1, 1 << 40))
    body = encode(Frontier(liar.peer, 1 << 50, far, floor, bytes(16)))
    digest = BoardDigest(far, floor, bytes(16))
    hanging.say(late, digest)
    hanging.say(late, FrontierShown(body, liar.keyring.sign(FRONTIER_DOMAIN, body)))
    hanging.hang(late, 3, digest, pieces=1)
    boards.meet(late, one)
    hanging.hang(late, 3, digest, pieces=1)
    assert boards.value(late, "a") == 1
    hanging.hang(late, 90, digest, pieces=1)
    assert boards.value(late, "a") is None


def test_a_peer_that_was_late_has_a_turn_again_after_a_while_or_an_answer() -> None:
    turns = Turns(SECOND_NS)
    turns.kept_waiting(b"a", 5 * SECOND_NS)
    assert turns.has(b"b", 5 * SECOND_NS)
    assert not turns.has(b"a", 5 * SECOND_NS)
    assert turns.has(b"a", 6 * SECOND_NS)
    turns.answered(b"a")
    assert turns.has(b"a", 5 * SECOND_NS)
