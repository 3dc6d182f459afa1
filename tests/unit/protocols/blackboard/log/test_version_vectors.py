"""How far a chain is known: a prefix and intervals beyond it, of which a vector tells so many."""

import itertools
import random

import msgspec
import pytest

from protocols.blackboard.events import PeerReset
from protocols.blackboard.log.ops import DELETE, PUT, Op
from protocols.blackboard.log.segments import NO_HEADER, header_hash, write_segment
from protocols.blackboard.log.version_vectors import (
    INTERVALS_LIMIT,
    IntervalSet,
    Reach,
    covers,
    decode_vector,
    encode_vector,
    is_all_told,
    least,
    reaches_of,
)
from protocols.blackboard.messages import Push
from protocols.blackboard.values import replica
from protocols.errors import Malformed
from protocols.wire import encode
from tests.support.protocols.boards import Boards, Peer

ONE, OTHER = (bytes(32), 1), (bytes(31) + b"1", 7)


def test_spans_hold_exactly_what_was_added() -> None:
    rng = random.Random(1)
    for _ in range(300):
        spans, model = IntervalSet(), set[int]()
        for _ in range(rng.randint(1, 30)):
            first = rng.randint(1, 40)
            last = first + rng.randint(0, 5)
            spans.add(first, last)
            model |= set(range(first, last + 1))
            assert {number for number in range(1, 60) if number in spans} == model
            prefix = next(number for number in range(60) if number + 1 not in model)
            assert spans.prefix == prefix
            assert spans.last == max(model)
            missing = [n for low, high in spans.missing(3, 30) for n in range(low, high + 1)]
            assert missing == [n for n in range(3, 31) if n not in model]


def test_spans_that_touch_become_one() -> None:
    spans = IntervalSet()
    spans.add(3, 4)
    spans.add(7, 8)
    spans.add(5, 6)
    assert spans.beyond == [(3, 8)]


def test_a_chain_in_too_many_pieces_is_full() -> None:
    spans = IntervalSet()
    for piece in range(INTERVALS_LIMIT):
        assert not spans.is_full
        spans.add(3 + 2 * piece, 3 + 2 * piece)
    assert spans.is_full


def test_a_cursor_says_what_was_put_in() -> None:
    assert decode_vector(encode_vector({ONE: 3, OTHER: 9})) == {ONE: 3, OTHER: 9}
    assert encode_vector({ONE: 3, OTHER: 9}) == encode_vector({OTHER: 9, ONE: 3})


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x91\x93\xa1a\x01\x01", b"\x91" * 2000])
def test_other_bytes_are_no_cursor(data: bytes) -> None:
    with pytest.raises(Malformed):
        decode_vector(data)


def test_the_least_of_vectors_is_known_to_all() -> None:
    assert least([{ONE: 3, OTHER: 2}, {ONE: 5}]) == {ONE: 3}
    assert least([]) == {}


def test_a_vector_covers_what_it_knows_as_much_of() -> None:
    assert covers({ONE: 3, OTHER: 1}, {ONE: 3})
    assert not covers({ONE: 3}, {ONE: 3, OTHER: 1})


COUNT = 2 * INTERVALS_LIMIT + 40
CHAIN = (b"w" * 32, 7)

BESIDE = 6


def gappy(count: int) -> IntervalSet:
    spans = IntervalSet(3)
    for number in range(count):
        spans.add(10 + 2 * number, 10 + 2 * number)
    return spans


def test_a_vector_tells_of_so_many_spans_and_of_the_first() -> None:
    spans = gappy(INTERVALS_LIMIT + 5)
    (reach,) = reaches_of({CHAIN: spans})
    assert len(reach.beyond) == INTERVALS_LIMIT
    assert reach.beyond[0] == (10, 10)
    assert msgspec.msgpack.decode(encode(reach), type=Reach) == reach
    assert not is_all_told({CHAIN: spans})
    assert is_all_told({CHAIN: gappy(INTERVALS_LIMIT - 1)})


def test_a_full_set_of_spans_still_takes_a_number_that_adjoins_one() -> None:
    spans = gappy(INTERVALS_LIMIT)
    assert spans.is_full
    assert spans.adjoins(4)
    assert spans.adjoins(11)
    assert not spans.adjoins(5000)


@pytest.mark.slow
@pytest.mark.parametrize("keys", [COUNT, 30], ids=["all live", "most superseded"])
def test_ops_that_arrive_with_more_gaps_than_a_vector_holds_still_converge(keys: int) -> None:
    boards = Boards(3)
    a, b, _ = boards.peers
    pushes = itertools.count()

    def every_second(sender: Peer, receiver: Peer, message: msgspec.Struct) -> bool:
        return receiver is b and isinstance(message, Push) and next(pushes) % 2 == 0

    boards.loses = every_second
    for number in range(COUNT):
        boards.put(a, f"key-{number % keys}", number)
    assert len(b.live()) < len(a.live()) or keys < COUNT
    boards.loses = lambda sender, receiver, message: False
    boards.wait(30)
    assert boards.are_equal
    assert [boards.value(b, f"key-{n % keys}") for n in range(COUNT - keys, COUNT)] == list(
        range(COUNT - keys, COUNT)
    )
    assert not any(peer.blamed for peer in boards.peers)
    assert not any(isinstance(each, PeerReset) for peer in boards.peers for each in peer.told)


@pytest.mark.parametrize("action", [DELETE, PUT])
def test_a_writer_that_leaves_many_gaps_keeps_nobody_from_agreeing(action: str) -> None:
    boards = Boards(4)
    a, b, _, liar = boards.peers
    boards.put(a, "k", "true")
    ((seen, _),) = a.board.replica.live()
    previous, last = NO_HEADER, 2 * INTERVALS_LIMIT + 20
    for number in range(1, last + 1):
        is_last = number == last
        said = Op(
            liar.peer, 9, number, seen.key if is_last else f"default/other-{number}", seen.type,
            b"", action if is_last else PUT, encode("a lie"),
            ((seen.writer, seen.generation, seen.sequence),) if is_last else (), seen.stamp + 1,
        )  # fmt: skip
        made = write_segment(liar.keyring, 9, number, previous, [encode(said)])
        previous = header_hash(made.signed)
        for peer in (b,) if is_last else boards.peers[:3] if number % 2 else ():
            shown = Push((made.part(),))
            boards.carry(peer, peer.board.receive(liar.peer, liar.peer, shown, boards.now))
    boards.wait(40)
    expected = "a lie" if action == PUT else None
    assert [boards.value(peer, "k") for peer in boards.peers[:3]] == [expected] * 3
    assert not any(peer.blamed for peer in boards.peers)


def test_a_writer_that_names_none_of_its_own_ops_fills_no_cell_with_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica, "BESIDE_LIMIT", BESIDE)
    boards = Boards(5)
    a, b, c, liar, newcomer = boards.peers
    boards.part(newcomer)
    boards.put(a, "k", "ours")
    ((seen, _),) = a.board.replica.live()
    previous, pushes = NO_HEADER, []
    for first in range(1, 4 * BESIDE, BESIDE):
        ops = [
            Op(liar.peer, 9, number, seen.key, seen.type, b"", PUT, encode(number), (), 0)
            for number in range(first, first + BESIDE)
        ]
        made = write_segment(liar.keyring, 9, first, previous, [encode(op) for op in ops])
        previous = header_hash(made.signed)
        pushes.append(Push((made.part(),)))
    for peer, order in ((a, pushes), (b, pushes[::-1]), (c, pushes[1:] + pushes[:1])):
        for shown in order:
            boards.carry(peer, peer.board.receive(liar.peer, liar.peer, shown, boards.now))
    boards.wait(20)
    assert boards.value(a, "k") == "ours"
    assert [len(peer.live()) for peer in (a, b, c, liar)] == [1 + BESIDE] * 4
    boards.meet(*boards.peers)
    boards.wait(30)
    assert boards.are_equal
    assert len({str(peer.board.digest().vector) for peer in boards.peers}) == 1
    a.restart(boards.now)
    boards.meet(*boards.peers)
    boards.wait(5)
    assert boards.are_equal
    boards.put(c, "k", "again")
    assert [len(peer.live()) for peer in boards.peers] == [1] * 5
    assert not any(peer.blamed for peer in boards.peers)
