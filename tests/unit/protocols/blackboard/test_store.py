"""An older release wrote ops that nobody can read back: the rest of the disk opens without them."""

import msgspec
import pytest

from protocols.blackboard.log.ops import Op
from protocols.blackboard.log.segments import header_hash, write_segment
from protocols.blackboard.records import SegmentKept
from protocols.wire import encode
from tests.support.protocols.boards import Boards


def last_segment(peer):
    """The newest record of one's own ops, decoded."""
    decoder = msgspec.msgpack.Decoder(SegmentKept)
    for data in reversed(peer.disk):
        try:
            return decoder.decode(data).part
        except msgspec.ValidationError:
            continue
    raise AssertionError("it wrote nothing")


def never_ending(peer):
    """What 08ce342 wrote for a time to live of 5e18 ms, after all that a peer has written."""
    before = last_segment(peer)
    newest = msgspec.msgpack.decode(before.ops[-1], type=Op)
    op = msgspec.structs.replace(
        newest, sequence=newest.sequence + 1, key="default/bad", context=(), expires_ms=5 * 10**18
    )
    segment = write_segment(
        peer.keyring, op.generation, op.sequence, header_hash(before.header), [encode(op)]
    )
    return SegmentKept(segment.part())


@pytest.fixture
def boards():
    made = Boards(3)
    made.put(made.peers[0], "before", 1)
    one = made.peers[0]
    one.disk.append(encode(never_ending(one)))
    return made


def test_all_else_is_there_and_it_is_said_what_is_not(boards):
    one = boards.peers[0]
    one.restart(boards.now)
    assert boards.value(one, "before") == 1
    assert boards.value(one, "bad") is None
    ((record, why),) = one.board.unread
    assert isinstance(record, SegmentKept)
    assert "not an op" in why
    one.board.check()


def test_the_number_of_an_unreadable_op_is_not_reused_and_nobody_is_blamed(boards):
    one, *_ = boards.peers
    one.restart(boards.now)
    boards.meet(*boards.peers)
    boards.wait(5)
    boards.put(one, "after", 2)
    boards.wait(120)
    boards.put(one, "later", 3)
    boards.wait(5)
    for peer in boards.peers:
        assert [boards.value(peer, key) for key in ("before", "after", "later")] == [1, 2, 3]
        assert peer.blamed == []
    assert boards.are_equal


def test_the_next_snapshot_is_without_it(boards):
    one = boards.peers[0]
    one.restart(boards.now)
    one.restart(boards.now, [encode(record) for record in one.board.snapshot()])
    assert one.board.unread == []
    assert boards.value(one, "before") == 1
