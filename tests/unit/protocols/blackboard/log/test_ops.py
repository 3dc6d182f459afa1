"""Cells of more writers than one context names."""

from typing import Any

import msgspec
import pytest

from protocols.blackboard.keys import REGISTER
from protocols.blackboard.log.ops import CONTEXT_LIMIT, DELETE, NAMED_LIMIT, PUT, Op, decode_op
from protocols.blackboard.log.segments import NO_HEADER, write_segment
from protocols.blackboard.records import SegmentKept
from protocols.errors import Malformed
from protocols.wire import encode
from tests.support.protocols.board_values import KEY, Writer, edit
from tests.support.protocols.boards import Boards

LIAR = b"\xff" * 32
AHEAD = 1 << 50
"""A stamp that no honest clock reaches."""


def false_op(action: str, named: int) -> Op:
    """A liar's op that names so many chains of its own, and whose stamp nobody follows."""
    context = tuple((LIAR, generation, 1) for generation in range(1, named + 1))
    value = encode("lie") if action == PUT else b""
    return Op(LIAR, 2000, 1, KEY, REGISTER, b"", action, value, context, AHEAD)


def writer_of(number: int, seen: Writer) -> Writer:
    """Another writer, that holds what somebody else does."""
    writer = Writer(1)
    writer.id = number.to_bytes(32, "big")
    writer.sync_from(seen)
    return writer


@pytest.mark.parametrize(
    ("write", "wanted", "remove"),
    [
        (edit("put", "new"), "new", edit("delete")),
        (edit("put", "new", type="multivalue"), ["new"], edit("delete")),
        (edit("add", "new"), ["new"], edit("remove", "new")),
        (edit("set", "new", field="f"), {"f": "new"}, edit("unset", field="f")),
    ],
)
def test_a_key_can_be_written_by_any_number_of_writers_in_turn(
    write: Any, wanted: object, remove: Any
) -> None:
    last = Writer(1)
    for number in range(2, CONTEXT_LIMIT + 100):
        last = writer_of(number, last)
        last.write(write)
        assert len(last.image()) < 10
    assert last.value() == wanted
    last.write(remove)
    assert last.value() is None


def test_a_set_to_which_many_add_at_once_can_be_emptied() -> None:
    seen = Writer(1)
    for number in range(2, CONTEXT_LIMIT + 100):
        seen.take(writer_of(number, Writer(1)).write(edit("add", "x")))
    assert len(seen.image()) > CONTEXT_LIMIT
    seen.write(edit("remove", "x"))
    assert seen.value() is None


@pytest.mark.parametrize("named", [1, NAMED_LIMIT])
def test_what_names_many_chains_keeps_nobody_from_writing(named: int) -> None:
    one = Writer(1)
    one.write(edit("put", "true"))
    lie = false_op(PUT, named)
    one.take([(lie, encode(lie))])
    assert one.value() == "lie"
    one.write(edit("put", "true again"))
    assert one.value() == "true again"
    one.write(edit("delete"))
    assert one.value() is None


@pytest.mark.parametrize("named", [0, 1, NAMED_LIMIT + 1])
def test_a_delete_hides_nothing_but_what_it_names(named: int) -> None:
    one = Writer(1)
    one.write(edit("put", "true"))
    lie = false_op(DELETE, named)
    one.take([(lie, encode(lie))])
    assert one.value() == "true"
    one.write(edit("put", "true again"))
    assert one.value() == "true again"


def test_a_put_that_names_more_than_that_is_no_op() -> None:
    decode_op(encode(false_op(PUT, NAMED_LIMIT)))
    decode_op(encode(false_op(DELETE, CONTEXT_LIMIT)))
    with pytest.raises(Malformed, match="too many earlier writes"):
        decode_op(encode(false_op(PUT, NAMED_LIMIT + 1)))


def test_a_disk_that_holds_what_is_no_op_opens_without_it_and_says_why() -> None:
    peer = Boards(1).peers[0]
    op = msgspec.structs.replace(false_op(PUT, NAMED_LIMIT + 1), writer=peer.peer)
    segment = write_segment(peer.keyring, op.generation, 1, NO_HEADER, [encode(op)])
    peer.board.restore([SegmentKept(segment.part())], Boards(1).now)
    ((_, why),) = peer.board.unread
    assert "too many earlier writes" in why
    assert peer.live() == {}


def test_a_hidden_op_with_a_large_context_is_left_out_of_new_contexts() -> None:
    one = Writer(1)
    one.replica.mask = lambda key, wall_ms: lambda writer: writer != LIAR
    lie = false_op(PUT, NAMED_LIMIT)
    one.take([(lie, encode(lie))])
    ((made, _),) = one.write(edit("put", "true"))
    assert made.context == ()
