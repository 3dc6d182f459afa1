"""Blackboards that talk: pushed, stored, synced, restarted, forked, collected, reset."""

import msgspec
import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.events import BoardWritten, GenerationBegun, WriterForked
from protocols.blackboard.keys import SET
from protocols.blackboard.log import causal_delivery
from protocols.blackboard.log.ops import PUT, Op, decode_op
from protocols.blackboard.log.segments import (
    NO_HEADER,
    decode_header,
    header_hash,
    write_segment,
)
from protocols.blackboard.log.version_vectors import INTERVALS_LIMIT
from protocols.blackboard.messages import (
    BoardDigest,
    Delta,
    Described,
    Dot,
    ForkShown,
    Hashes,
    Omitted,
    Push,
    Stored,
)
from protocols.blackboard.parameters import DELTA_BYTES, BoardParameters
from protocols.blackboard.sync import repair
from protocols.blackboard.writes.edits import CELLS_LIMIT
from protocols.errors import Refused
from protocols.wire import encode
from tests.support.protocols.boards import Boards, Peer, open_session, pushed, told
from tests.support.protocols.members import down


def written(peer: Peer) -> list[BoardWritten]:
    return [event for event in peer.told if isinstance(event, BoardWritten)]


def test_a_write_is_told_once_another_peer_stored_it() -> None:
    boards = Boards(3)
    boards.loses = lambda sender, receiver, message: isinstance(message, Stored)
    one, two, _ = boards.peers
    request = boards.put(one, "a", 1)
    assert boards.value(two, "a") == 1
    assert written(one) == []
    boards.loses = lambda sender, receiver, message: False
    boards.carry(two, two.board.receive(one.peer, one.peer, pushed(boards), boards.now))
    (told_of,) = written(one)
    assert (told_of.request, told_of.replicated) == (request, True)


def test_a_write_without_anybody_alive_is_told_when_it_is_journaled() -> None:
    boards = Boards(1)
    boards.put(boards.peers[0], "a", 1)
    (told_of,) = written(boards.peers[0])
    assert not told_of.replicated


def test_a_write_waits_for_nobody_who_died() -> None:
    boards = Boards(2)
    boards.loses = lambda *_: True
    one, two = boards.peers
    boards.put(one, "a", 1)
    assert written(one) == []
    boards.carry(one, one.board.submit(down(two.peer), boards.now))
    assert not written(one)[0].replicated


def test_who_hears_from_nobody_waits_once_and_no_longer_until_somebody_answers() -> None:
    boards = Boards(3)
    one = boards.peers[0]
    boards.loses = lambda *_: True
    boards.put(one, "a", 1)
    boards.put(one, "a", 2)
    boards.wait(9)
    assert written(one) == []
    boards.wait(2)
    boards.put(one, "a", 3)
    boards.wait(1)
    assert [each.replicated for each in written(one)] == [False] * 3
    boards.loses = lambda *_: False
    boards.put(one, "a", 4)
    assert written(one)[-1].replicated
    boards.loses = lambda *_: True
    boards.put(one, "a", 5)
    boards.wait(9)
    assert len(written(one)) == 4


def test_a_full_blackboard_takes_what_adds_nothing_and_is_never_too_full_to_be_emptied() -> None:
    boards = Boards(1, BoardParameters(total_bytes=4_000))
    (one,) = boards.peers
    for number in range(3):
        boards.put(one, f"k{number}", "x" * 1_000)
    with pytest.raises(Refused, match=r"blackboard is full.*in blobs"):
        boards.put(one, "k3", "x" * 1_000)
    boards.put(one, "k2", "y" * 1_000)
    boards.write(one, Edit("k0", "delete"))
    boards.put(one, "k3", "x" * 1_000)
    assert [boards.value(one, f"k{number}") for number in (0, 2)] == [None, "y" * 1_000]


def test_what_was_lost_on_the_way_comes_by_the_vector() -> None:
    boards = Boards(3)
    boards.loses = lambda sender, receiver, message: isinstance(message, Push)
    for number in range(5):
        boards.put(boards.peers[0], f"k{number % 2}", number)
    assert boards.peers[2].live() == {}
    boards.loses = lambda *_: False
    boards.wait(10)
    assert boards.are_equal
    assert boards.value(boards.peers[2], "k0") == 4
    assert written(boards.peers[0])[0].replicated


def test_a_delete_removes_nothing_that_was_not_seen_although_what_came_after_it_was() -> None:
    boards = Boards(3)
    writer, remover, _ = boards.peers
    boards.write(writer, Edit("default/log", "append", encode("first")))
    boards.loses = lambda source, target, message: target is remover
    boards.write(writer, Edit("default/log", "append", encode("lost on the way")))
    boards.loses = lambda source, target, message: False
    boards.write(writer, Edit("default/log", "append", encode("last")))
    assert boards.value(remover, "log") == ["first", "last"]
    boards.write(remover, Edit("default/log", "delete"))
    assert boards.value(remover, "log") is None
    boards.wait(10)
    assert boards.are_equal
    assert [boards.value(peer, "log") for peer in boards.peers] == [["lost on the way"]] * 3


def test_superseded_ops_are_left_out_of_an_answer() -> None:
    boards = Boards(2)
    boards.loses = lambda sender, receiver, message: isinstance(message, Push)
    for number in range(200):
        boards.put(boards.peers[0], "k", number)
    boards.loses = lambda *_: False
    boards.wait(10)
    assert boards.value(boards.peers[1], "k") == 199
    ops = [len(each.parts) for each in boards.sent if isinstance(each, Delta)]
    assert sum(ops) < 5


def test_who_joins_after_a_writer_left_verifies_what_it_wrote() -> None:
    boards = Boards(3)
    one, two, three = boards.peers
    boards.part(three)
    boards.put(one, "a", 1)
    boards.part(one)
    boards.meet(two, three)
    boards.wait(10)
    assert boards.value(three, "a") == 1


def test_a_restart_holds_what_was_there() -> None:
    boards = Boards(2)
    one, two = boards.peers
    for number in range(20):
        boards.put(one if number % 3 else two, f"k{number % 7}", number)
    boards.write(one, Edit("default/k1", "delete"))
    boards.write(two, Edit("default/s", "add", encode(3)), Edit("default/n", "increment", b"\x05"))
    before, cursor = two.live(), two.board.prefixes()
    two.restart(boards.now)
    two.board.check()
    assert two.live() == before
    assert two.board.prefixes() == cursor
    two.restart(boards.now, [encode(record) for record in two.board.snapshot()])
    two.board.check()
    assert two.live() == before
    assert two.board.prefixes() == cursor


def test_a_peer_on_an_old_copy_of_its_disk_begins_a_new_generation_and_is_not_blamed() -> None:
    boards = Boards(3)
    one, two, three = boards.peers
    boards.put(one, "a", 1)
    copy = list(one.disk)
    boards.put(one, "a", 2)
    boards.part(one)
    one.restart(boards.now, copy)
    with pytest.raises(Refused, match="Starting"):
        boards.put(one, "b", 0)
    boards.meet(one, two, three)
    boards.wait(3)
    assert told(one, GenerationBegun)
    boards.put(one, "b", 3)
    boards.wait(5)
    assert boards.are_equal
    assert boards.value(one, "a") == 2
    assert not any(peer.blamed for peer in boards.peers)


def test_what_waits_for_an_op_that_a_disk_lost_is_everywhere_within_seconds() -> None:
    boards = Boards(3)
    first, _, third = boards.peers
    boards.put(first, "one", 1)
    copy = list(first.disk)
    boards.loses = lambda source, target, message: source is first
    boards.put(first, "key", "nobody hears of it")
    boards.loses = lambda source, target, message: source is first and target is third
    request = boards.put(first, "key", "one hears of it")
    assert any(
        isinstance(told, BoardWritten) and told.request == request and told.replicated
        for told in first.told
    )
    boards.loses = lambda source, target, message: False
    boards.part(first)
    first.restart(boards.now, copy)
    boards.meet(*boards.peers)
    boards.wait(25)
    assert [boards.value(peer, "key") for peer in boards.peers] == ["one hears of it"] * 3


def test_a_restarted_peer_that_cannot_ask_everybody_begins_a_new_generation() -> None:
    boards = Boards(3)
    one, two, three = boards.peers
    boards.put(one, "a", 1)
    copy = list(one.disk)
    boards.part(two)
    boards.put(one, "a", 2)
    boards.part(one)
    boards.part(three)
    one.restart(boards.now, copy)
    boards.meet(one, two)
    boards.wait(3)
    boards.put(one, "b", 3)
    assert told(one, GenerationBegun), "the one that is away may know more, and does"
    boards.meet(one, two, three)
    boards.wait(10)
    assert boards.are_equal
    assert boards.value(one, "b") == 3
    assert not any(peer.blamed for peer in boards.peers)


def test_a_restarted_peer_of_whom_nobody_knows_more_goes_on() -> None:
    boards = Boards(2)
    one, two = boards.peers
    boards.put(one, "a", 1)
    boards.part(one)
    one.restart(boards.now)
    boards.meet(one, two)
    boards.put(one, "a", 2)
    assert told(one, GenerationBegun) == []
    assert boards.value(two, "a") == 2


def test_a_write_that_survives_a_power_cut_only_in_a_backup_is_no_fork() -> None:
    boards = Boards(2)
    one, two = boards.peers
    boards.put(one, "a", 1)
    synced = [list(peer.disk) for peer in boards.peers]
    boards.put(one, "b", 2)
    backup = list(two.disk)
    boards.part(one)
    for peer, disk in zip(boards.peers, synced, strict=True):
        peer.disk_epoch += 1
        peer.restart(boards.now, disk)
    boards.meet(one, two)
    boards.put(one, "c", 3)
    boards.part(two)
    two.restart(boards.now, backup)
    boards.meet(one, two)
    boards.wait(20)
    assert not any(peer.blamed for peer in boards.peers)
    assert [boards.value(peer, key) for peer in boards.peers for key in "abc"] == [1, 2, 3] * 2


def test_the_only_peer_writes_at_once_after_a_restart_and_keeps_its_generation() -> None:
    boards = Boards(1)
    (one,) = boards.peers
    for value in range(3):
        boards.put(one, "a", value)
        one.restart(boards.now)
    assert list(one.board.prefixes().values()) == [3]


def forked(boards: Boards, ttl_ms=0) -> tuple[Push, Push]:
    """A push of the first peer, and another one under the same numbers."""
    boards.loses = lambda sender, receiver, message: isinstance(message, Push)
    one = boards.peers[0]
    pushes: list[Push] = []
    boards.loses = lambda sender, receiver, message: keep(pushes, message)
    boards.write(one, Edit("default/a", "put", encode(1), ttl_ms=ttl_ms))
    boards.loses = lambda *_: False
    part = pushes[0].parts[0]
    header = decode_header(part.header.body)
    op = msgspec.structs.replace(decode_op(part.ops[0]), value=encode("other"))
    made = write_segment(
        one.keyring, header.generation, header.first, header.previous, [encode(op)]
    )
    return pushes[0], Push((made.part(),))


def keep(pushes: list[Push], message: msgspec.Struct) -> bool:
    if isinstance(message, Push):
        pushes.append(message)
        return True
    return False


@pytest.mark.parametrize("ttl_ms", [0, 600_000], ids=["lasting", "with an end"])
def test_both_branches_of_a_fork_end_up_everywhere_and_the_writer_adds_nothing(ttl_ms) -> None:
    boards = Boards(5)
    one, *others = boards.peers
    first, second = forked(boards, ttl_ms)
    for index, peer in enumerate(others):
        push = first if index % 2 else second
        boards.carry(peer, peer.board.receive(one.peer, one.peer, push, boards.now))
    boards.wait(20)
    for peer in others:
        live = [op for op, _ in peer.board.replica.live()]
        assert len(live) == 2
        assert sorted(op.value for op in live) == sorted([encode(1), encode("other")])
        assert told(peer, WriterForked)
        assert (one.peer, "forked: two segments under one number") in peer.blamed
    boards.put(one, "b", 1)
    boards.wait(5)
    assert all(boards.value(peer, "b") is None for peer in others)


def test_evidence_that_proves_nothing_is_blamed_on_whoever_shows_it() -> None:
    boards = Boards(2)
    one, two = boards.peers
    boards.put(one, "a", 1)
    part = pushed(boards).parts[0]
    shown = ForkShown(part.header, part.header)
    two.absorb(two.board.receive(one.peer, one.peer, shown, boards.now))
    assert two.blamed[0][0] == one.peer
    assert told(two, WriterForked) == []


@pytest.mark.parametrize("what", ["value", "signature", "place"])
def test_an_op_that_nobody_signed_is_not_taken(what: str) -> None:
    boards = Boards(3)
    one, two, three = boards.peers
    boards.loses = lambda sender, receiver, message: receiver is three
    boards.put(one, "a", 1)
    part = next(each for each in boards.sent if isinstance(each, Push)).parts[0]
    if what == "value":
        op = msgspec.structs.replace(decode_op(part.ops[0]), value=encode("bent"))
        part = msgspec.structs.replace(part, ops=(msgspec.Raw(encode(op)),))
    elif what == "signature":
        header = msgspec.structs.replace(part.header, signature=bytes(64))
        part = msgspec.structs.replace(part, header=header)
    else:
        part = msgspec.structs.replace(part, at=(1,))
    three.absorb(three.board.receive(two.peer, two.peer, Push((part,)), boards.now))
    assert three.live() == {}
    assert three.blamed[0][0] == two.peer


def write_with_gaps(boards: Boards, liar: Peer) -> None:
    """Signs every second number, so that no vector tells all that is known of the chain."""
    for number in range(1, 2 * INTERVALS_LIMIT + 4, 2):
        said = Op(liar.peer, 9, number, "default/x", SET, encode(number), PUT, b"\xc0", (), 1)
        previous = NO_HEADER if number == 1 else b"p" * len(NO_HEADER)
        made = write_segment(liar.keyring, 9, number, previous, [encode(said)])
        for peer in boards.peers:
            if peer is not liar:
                push = Push((made.part(),))
                boards.carry(peer, peer.board.receive(liar.peer, liar.peer, push, boards.now))


@pytest.mark.parametrize(
    ("is_head_shown", "has_gaps"), [(True, False), (False, False), (True, True)]
)
def test_a_false_superseder_hides_nothing_for_long(is_head_shown: bool, has_gaps: bool) -> None:
    boards = Boards(5)
    one, two, *_, five = boards.peers
    if has_gaps:
        # Then nobody is reset for what differs.
        write_with_gaps(boards, two)
    boards.loses = lambda sender, receiver, message: receiver is five
    boards.put(one, "a", 1)
    boards.put(one, "b", 1)
    boards.put(two, "b", 2)
    boards.loses = lambda *_: False
    generation = next(chain for chain in one.board.prefixes() if chain[0] == one.peer)[1]
    other = next(chain for chain in one.board.prefixes() if chain[0] == two.peer and chain[1] != 9)
    # It has b's second value, which supersedes the first; a is said to be superseded too.
    boards.loses = lambda sender, receiver, message: isinstance(message, BoardDigest)
    session = open_session(boards, five, two)
    lie = Described(one.peer, generation, 1, 2, (Omitted(1, 2, Dot(two.peer, other[1], 1)),))
    pushed = [each.parts[0] for each in boards.sent if isinstance(each, Push)]
    newest = pushed[-1]
    signed = [each.header for each in pushed if decode_header(each.header.body).writer == one.peer]
    heads = (signed[-1],) if is_head_shown else ()
    described = (lie, Described(*other, 1, 1, ()))
    delta = Delta(session, (newest,), described, False, heads)
    boards.carry(five, five.board.receive(two.peer, two.peer, delta, boards.now))
    assert boards.value(five, "a") is None
    # Nothing is taken as left out beyond what its writer is known to have signed.
    assert five.board.knows(one.peer, generation, 1) == is_head_shown
    boards.loses = lambda *_: False
    boards.wait(60)
    assert boards.value(five, "a") == 1
    assert boards.are_equal


def test_a_repair_falls_back_to_all_hashes_if_coded_symbols_do_not_suffice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(repair, "FIRST_SYMBOLS", 1)
    monkeypatch.setattr(repair, "SYMBOLS_LIMIT", 1)
    boards = Boards(5)
    one, *others = boards.peers
    first, second = forked(boards)
    for index, peer in enumerate(others):
        push = first if index % 2 else second
        boards.carry(peer, peer.board.receive(one.peer, one.peer, push, boards.now))
    boards.wait(30)
    assert any(isinstance(each, Hashes) for each in boards.sent)
    assert all(len(peer.live()) == 2 for peer in others)


def test_what_is_kept_follows_what_is_live_however_often_it_was_overwritten() -> None:
    boards = Boards(2)
    one, two = boards.peers
    sizes = []
    for round_ in range(20):
        for start in range(0, 50, 25):
            edits = (
                Edit(f"default/k{number}", "put", encode(round_ * number))
                for number in range(start, start + 25)
            )
            boards.write(one if round_ % 2 else two, *edits)
        sizes.append(sum(len(encode(record)) for record in two.board.snapshot()))
    assert sum(len(segment.ops) for segment in two.board.segments()) == 50
    assert max(sizes[5:]) < 1.5 * min(sizes[5:])


def test_a_newcomer_takes_a_large_board_in_pieces() -> None:
    boards = Boards(3)
    one, two, three = boards.peers
    boards.part(three)
    for start in range(0, 1_500, 500):
        edits = (
            Edit(f"default/k{number}", "put", encode("x" * 50))
            for number in range(start, start + 500)
        )
        boards.write(one, *edits)
    boards.meet(two, three)
    boards.wait(5)
    assert len(three.live()) == 1_500
    pieces = [each for each in boards.sent if isinstance(each, Delta)]
    assert len(pieces) > 1
    assert max(len(encode(each)) for each in pieces) < 2 * DELTA_BYTES


def test_ops_that_wait_for_what_never_was_are_held_to_a_bound(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(causal_delivery, "HELD_LIMIT", 20)
    boards = Boards(2)
    one, two = boards.peers
    boards.loses = lambda *_: True
    boards.put(one, "a", 1)
    template = decode_op(next(iter(one.board.replica.live()))[1])
    previous, taken = NO_HEADER, 0
    for number in range(1, 30):
        op = msgspec.structs.replace(
            template, generation=7, sequence=number, context=((two.peer, 9, number),)
        )
        made = write_segment(one.keyring, 7, number, previous, [encode(op)])
        previous = header_hash(made.signed)
        kept = len(two.disk)
        two.absorb(two.board.receive(one.peer, one.peer, Push((made.part(),), True), boards.now))
        taken += len(two.disk) > kept
    assert taken == 5
    two.board.check()


def test_a_key_of_all_the_parts_that_it_may_have_is_deleted_everywhere() -> None:
    boards = Boards(2)
    a, b = boards.peers
    for start in range(0, CELLS_LIMIT, 2500):
        boards.write(
            a, *[Edit("default/k", "add", encode(each)) for each in range(start, start + 2500)]
        )
    held = boards.value(b, "k")
    assert isinstance(held, list)
    assert len(held) == CELLS_LIMIT
    boards.write(b, Edit("default/k", "delete"))
    assert boards.value(a, "k") is None
    assert boards.are_equal
