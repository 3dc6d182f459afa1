"""Contexts that name what is not there: how far writers have signed, and what was lost for good."""

from collections.abc import Iterable

import msgspec
import pytest

from protocols.blackboard.events import BoardWritten
from protocols.blackboard.log import causal_delivery
from protocols.blackboard.log.ops import DELETE, PUT, Context, Op, decode_op
from protocols.blackboard.log.segments import (
    NO_HEADER,
    SignedHeader,
    header_hash,
    op_hash,
    write_segment,
)
from protocols.blackboard.log.version_vectors import Reach
from protocols.blackboard.messages import AskDelta, BoardDigest, Delta, Push
from protocols.blackboard.records import GivenUp, HeadSeen, OpsDropped, SegmentKept
from protocols.errors import Malformed
from protocols.identity import Ed25519Keyring
from protocols.wire import encode
from tests.support.protocols.boards import MESH, WALL_S, Boards, Peer, open_session

KEY = "default/k"


class Liar:
    """A writer that names in its ops whatever it likes."""

    def __init__(self, boards: Boards, peer: Peer) -> None:
        self._boards = boards
        self._peer = peer
        self._next = 1
        self._previous = NO_HEADER

    def names(
        self,
        context: Iterable[tuple[bytes, int, int]],
        to: Iterable[Peer],
        action: str = PUT,
        stamp: int = 2**61,
    ) -> None:
        """One op at the key, with this context."""
        named: Context = tuple(sorted(context))
        op = Op(
            self._peer.peer, 9, self._next, KEY, "register", b"", action, encode("a lie"), named,
            stamp,
        )  # fmt: skip
        made = write_segment(self._peer.keyring, 9, self._next, self._previous, [encode(op)])
        self._previous = header_hash(made.signed)
        self._next += 1
        for peer in to:
            answers = peer.board.receive(
                self._peer.peer, self._peer.peer, Push((made.part(),)), self._boards.now
            )
            self._boards.carry(peer, answers)


def newest(peer: Peer) -> tuple[bytes, int, int]:
    """The newest op that a peer wrote."""
    (chain,) = [each for each in peer.board.prefixes() if each[0] == peer.peer]
    return *chain, peer.board.prefixes()[chain]


def following(peer: Peer, by: int) -> tuple[bytes, int, int]:
    """A number that a peer has not used yet."""
    writer, generation, last = newest(peer)
    return writer, generation, last + by


def values(boards: Boards) -> list[object]:
    return [boards.value(peer, "k") for peer in boards.peers]


@pytest.mark.parametrize("by", [1, 3, 10**9])
def test_an_op_that_names_what_is_not_written_yet_shows_nowhere_and_is_copied_by_nobody(
    by: int,
) -> None:
    boards = Boards(4)
    a, b, _, liar = boards.peers
    boards.put(a, "k", "first")
    Liar(boards, liar).names([following(a, by)], boards.peers)
    boards.wait(20)
    said = len(boards.sent)
    boards.wait(40)
    assert values(boards) == ["first"] * 4
    # It keeps nobody busy: a vector each four seconds, and what answers it.
    assert len(boards.sent) - said <= 2 * 4 * 14
    boards.put(b, "k", "second")
    assert values(boards) == ["second"] * 4
    for op, _ in b.board.replica.live():
        assert (liar.peer, 9) not in {(writer, generation) for writer, generation, _ in op.context}


@pytest.mark.parametrize("hears_first", [0, 1, 2])
def test_replicas_are_equal_whether_they_heard_the_lie_before_what_it_names_or_after(
    hears_first: int,
) -> None:
    boards = Boards(4)
    a, b, c, liar = boards.peers
    lies = Liar(boards, liar)
    boards.put(a, "k", 1)
    named = following(a, 1)
    early = [a, b, c][:hears_first]
    boards.loses = lambda sender, receiver, message: True
    lies.names([named], early)
    boards.loses = lambda sender, receiver, message: sender is liar
    boards.put(b, "k", 2)
    boards.put(a, "k", 3)
    boards.loses = lambda sender, receiver, message: False
    boards.wait(30)
    if not early:
        lies.names([named], [c])
        boards.wait(30)
    assert boards.are_equal
    assert len(set(map(str, values(boards)))) == 1
    boards.put(c, "k", 4)
    assert values(boards) == [4] * 4


def test_how_far_a_writer_signed_comes_with_what_names_its_dropped_ops() -> None:
    boards = Boards(3)
    a, b, c = boards.peers
    boards.put(a, "k", 1)
    boards.put(a, "j", 1)
    boards.loses = lambda sender, receiver, message: c in (sender, receiver)
    boards.part(c)
    boards.put(a, "k", 2)
    boards.put(b, "k", 3)
    boards.part(a)
    boards.loses = lambda sender, receiver, message: a in (sender, receiver)
    boards.meet(b, c)
    boards.wait(1.5)
    assert boards.value(c, "k") == 3
    assert any(isinstance(each, Delta) and each.heads for each in boards.sent)
    assert c.board.knows(*newest(a))

    c.restart(boards.now)
    assert boards.value(c, "k") == 3
    assert c.board.knows(*newest(a))


def lost_with_a_disk() -> tuple[Boards, tuple[bytes, int, int]]:
    """Three peers, and a number that the first used for what only its old disk had."""
    boards = Boards(3)
    a, b, _ = boards.peers
    boards.put(a, "k", 1)
    copy = list(a.disk)
    boards.loses = lambda sender, receiver, message: sender is a
    boards.put(a, "k", "nobody hears of it")
    lost = newest(a)
    boards.loses = lambda sender, receiver, message: sender is a and receiver is not b
    boards.put(a, "k", 3)
    boards.loses = lambda sender, receiver, message: False
    boards.part(a)
    a.restart(boards.now, copy)
    boards.meet(*boards.peers)
    boards.wait(25)
    assert values(boards) == [3] * 3
    return boards, lost


@pytest.mark.parametrize("is_restarted", [False, True])
def test_what_was_lost_for_good_is_waited_for_once(is_restarted: bool) -> None:
    boards, lost = lost_with_a_disk()
    _, b, c = boards.peers
    if is_restarted:
        for peer in (b, c):
            boards.part(peer)
            peer.restart(boards.now)
        boards.meet(*boards.peers)
        boards.wait(3)
    boards.put(b, "k", 4)
    (op,) = [op for op, _ in b.board.replica.live() if op.key == KEY]
    assert any((*each[:2], lost[2]) == lost and each[2] >= lost[2] for each in op.context)
    assert values(boards) == [4] * 3
    assert any(isinstance(told, BoardWritten) and told.replicated for told in b.told)


def test_an_op_that_was_given_up_is_accepted_if_it_still_arrives() -> None:
    boards = Boards(3)
    a, b, c = boards.peers
    boards.put(a, "k", 1)
    boards.loses = lambda sender, receiver, message: True
    boards.put(a, "j", "late")
    named = newest(a)
    boards.loses = lambda sender, receiver, message: sender is a and receiver is c
    boards.put(a, "i", 1)
    boards.loses = lambda sender, receiver, message: a in (sender, receiver)
    Liar(boards, c).names([named], [b])
    assert boards.value(b, "k") == 1
    boards.wait(30)
    assert boards.value(b, "k") == "a lie"
    boards.loses = lambda sender, receiver, message: False
    boards.wait(10)
    assert [boards.value(peer, "j") for peer in boards.peers] == ["late"] * 3
    assert boards.are_equal


def test_heads_and_what_was_given_up_are_on_the_disk() -> None:
    boards, lost = lost_with_a_disk()
    decoder = msgspec.msgpack.Decoder(GivenUp | HeadSeen)
    written = []
    for data in boards.peers[2].disk:
        try:
            written.append(decoder.decode(data))
        except msgspec.ValidationError:
            continue
    assert GivenUp(*lost, lost[2]) in written


@pytest.mark.parametrize("what", ["signature", "body", "beginning"])
def test_a_head_that_its_writer_did_not_sign_is_blamed_on_who_shows_it(what: str) -> None:
    boards = Boards(2)
    a, b = boards.peers
    boards.loses = lambda *_: True
    boards.put(a, "k", 1)
    session = open_session(boards, b, a)
    writer, generation, last = following(a, 1)
    op = Op(writer, generation, last, KEY, "register", b"", "put", encode(1), (), 0)
    previous = NO_HEADER if what == "beginning" else b"h" * 32
    signer = Ed25519Keyring(b"z" * 32, MESH) if what == "signature" else a.keyring
    made = write_segment(signer, generation, last, previous, [encode(op)])
    if what == "signature":
        header = msgspec.structs.replace(made.header, writer=writer)
        shown = SignedHeader(encode(header), made.signed.signature)
    else:
        shown = made.signed if what == "beginning" else SignedHeader(b"no header", bytes(64))
    delta = Delta(session, (), (), False, (shown,))
    b.absorb(b.board.receive(a.peer, a.peer, delta, boards.now))
    ((peer, offence),) = b.blamed
    assert peer == a.peer
    assert "header" in offence
    b.board.check()


def test_a_head_shows_a_fork() -> None:
    boards = Boards(3)
    a, b, c = boards.peers
    boards.put(a, "k", 1)
    writer, generation, last = newest(a)
    op = Op(writer, generation, last, KEY, "register", b"", "put", encode("other"), (), 0)
    made = write_segment(a.keyring, generation, last, NO_HEADER, [encode(op)] * 2)
    boards.loses = lambda *_: True
    boards.put(c, "k", 2)
    session = open_session(boards, b, c)
    b.absorb(
        b.board.receive(c.peer, c.peer, Delta(session, (), (), False, (made.signed,)), boards.now)
    )
    ((peer, offence),) = b.blamed
    assert peer == a.peer
    assert "forked" in offence


def test_a_liar_that_fills_what_is_held_back_leaves_room_for_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    boards = Boards(4, has_stores=False)
    a, b, c, liar = boards.peers
    for number in range(4):
        boards.put(a, f"other-{number}", number)
    monkeypatch.setattr(causal_delivery, "HELD_LIMIT", 20)
    lies = Liar(boards, liar)
    before = len(c.disk)
    for far in range(40):
        lies.names([following(a, 10**6 + far)], [c])
    assert len(c.disk) - before == 5
    # What b writes waits for what a wrote, which comes to c only after it.
    boards.loses = lambda sender, receiver, message: c in (sender, receiver) and sender is a
    for number in range(4):
        boards.put(a, f"other-{number}", "new")
        boards.put(b, f"other-{number}", "newest")
    assert len(c.disk) - before == 9
    assert [boards.value(c, f"other-{number}") for number in range(4)] == [0, 1, 2, 3]
    boards.loses = lambda sender, receiver, message: False
    boards.wait(5)
    for number in range(4):
        assert [boards.value(peer, f"other-{number}") for peer in boards.peers] == ["newest"] * 4


@pytest.mark.parametrize(
    ("context", "says"),
    [
        ([(b"w" * 32, 1, 5)], "replace itself"),
        ([(b"w" * 32, 1, 9)], "replace itself"),
        ([(b"x" * 32, 1, 2), (b"a" * 32, 1, 2)], "out of order"),
        ([(b"a" * 32, 1, 2), (b"a" * 32, 1, 3)], "out of order"),
        ([(b"a" * 32, 1, 0)], "not an op"),
        ([(b"a" * 31, 1, 1)], "not an op"),
    ],
)
def test_a_context_that_no_writer_makes_is_no_op(
    context: list[tuple[bytes, int, int]], says: str
) -> None:
    made = Op(b"w" * 32, 1, 5, KEY, "register", b"", "put", encode(1), tuple(context), 0)
    with pytest.raises(Malformed, match=says):
        decode_op(encode(made))
    earlier = msgspec.structs.replace(made, context=((b"w" * 32, 1, 4),))
    assert decode_op(encode(earlier)) == earlier


@pytest.mark.parametrize("action", [PUT, DELETE])
def test_how_far_a_liar_signed_becomes_known_to_all_where_it_told_one(action: str) -> None:
    boards = Boards(4)
    a, b, _, liar = boards.peers
    boards.put(a, "k", "first")
    # A chain of which the liar shows a header to one peer, and never an op.
    header = write_segment(liar.keyring, 99, 1, NO_HEADER, [b"op"] * 5).signed
    Liar(boards, liar).names([newest(a), (liar.peer, 99, 5)], boards.peers, action)
    boards.wait(20)
    assert values(boards) == ["first"] * 4
    said = BoardDigest((Reach(liar.peer, 99, 5),), (), b"", False)
    asked = b.absorb(b.board.receive(liar.peer, liar.peer, said, boards.now))
    (session,) = [each.session for _, each in asked if isinstance(each, AskDelta)]
    shown = Delta(session, (), (), False, (header,))
    boards.carry(b, b.board.receive(liar.peer, liar.peer, shown, boards.now))
    boards.wait(60)
    assert values(boards) == ["a lie" if action == PUT else None] * 4
    assert boards.are_equal
    assert not any(peer.blamed for peer in boards.peers)


def test_a_liar_whose_guesses_wait_for_ever_makes_nobody_miss_its_other_ops(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    boards = Boards(4)
    a, b, c, liar = boards.peers
    boards.put(a, "k", "first")
    monkeypatch.setattr(causal_delivery, "HELD_LIMIT", 20)
    lies = Liar(boards, liar)
    for far in range(40):
        lies.names([following(a, 10**6 + far)], [c])
    header = write_segment(liar.keyring, 99, 1, NO_HEADER, [b"op"] * 5).signed
    said = BoardDigest((Reach(liar.peer, 99, 5),), (), b"", False)
    for peer in (a, b, c):
        asked = peer.absorb(peer.board.receive(liar.peer, liar.peer, said, boards.now))
        (session,) = [each.session for _, each in asked if isinstance(each, AskDelta)]
        shown = Delta(session, (), (), False, (header,))
        boards.carry(peer, peer.board.receive(liar.peer, liar.peer, shown, boards.now))
    lies.names([newest(a), (liar.peer, 99, 5)], boards.peers)
    boards.wait(60)
    assert values(boards)[:3] == ["a lie"] * 3


def test_what_was_dropped_before_a_restart_and_waits_after_it_miscounts_nothing() -> None:
    boards = Boards(2)
    a, b = boards.peers
    op = Op(a.peer, 9, 1, KEY, "register", b"", PUT, encode(1), ((a.peer, 7, 5),), 0)
    made = write_segment(a.keyring, 9, 1, NO_HEADER, [encode(op)])
    dropped = OpsDropped(((a.peer, 9, 1, op_hash(encode(op))),))
    b.restart(boards.now, [encode(SegmentKept(made.part())), encode(dropped)])
    b.board.check()
    assert boards.value(b, "k") is None


@pytest.mark.parametrize("stamp", [0, (WALL_S + 1) * 1000 << 16, 2**61])
@pytest.mark.parametrize("action", [PUT, DELETE])
def test_what_names_the_future_of_others_does_not_keep_them_from_writing(
    action: str, stamp: int
) -> None:
    boards = Boards(3)
    a, b, liar = boards.peers
    boards.put(a, "other", 1)
    boards.put(b, "other", 2)
    all_that_they_will_write = [following(peer, 10**9) for peer in (a, b)]
    Liar(boards, liar).names(all_that_they_will_write, boards.peers, action, stamp)
    boards.wait(30)
    for number, writer in enumerate([a, b, a, a, b]):
        boards.put(writer, "k", number)
        assert values(boards) == [number] * 3
    boards.wait(5)
    assert boards.are_equal
