"""A writer that signs segments which share numbers, and ops: the blackboard holds each op once.

The liar signs branches of one chain, in which some ops are the same and some are not. Relays
bring parts of them in any order.
"""

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from protocols.blackboard.log.ops import Op
from protocols.blackboard.log.segments import NO_HEADER, Segment, write_segment
from protocols.blackboard.messages import Push, WritersShown
from protocols.wire import encode
from tests.support.protocols.boards import Boards, Peer

GENERATION = 1 << 40
UNKNOWN = ((b"\xaa" * 32, 5, 3),)
"""A context that nobody covers: ops that name it are held back."""
VERSIONS = st.tuples(st.integers(0, 1), st.booleans())
BRANCHES = st.lists(st.lists(VERSIONS, min_size=1, max_size=4), min_size=2, max_size=3)
SHOWN = st.lists(st.tuples(st.integers(0, 2), st.sets(st.integers(1, 4))), max_size=6)


def branch(liar: Peer, versions: list[tuple[int, bool]]) -> Segment:
    ops = [
        encode(
            Op(
                liar.peer, GENERATION, number, f"default/{number}", "register", b"", "put",
                encode(version), UNKNOWN if is_held else (), 1,
            )
        )
        for number, (version, is_held) in enumerate(versions, start=1)
    ]  # fmt: skip
    return write_segment(liar.keyring, GENERATION, 1, NO_HEADER, ops)


def heard(boards: Boards, link: Peer, segment: Segment, left_out: set[int]) -> list[bytes]:
    """A relay shows a part of a segment; the ops that it holds."""
    reader = boards.peers[0]
    part = segment.copy()
    for number in sorted(left_out):
        part.drop(number)
    if part.ops:
        push = Push((part.part(),), False, False)
        reader.absorb(reader.board.receive(link.peer, link.peer, push, boards.now))
    reader.board.check()
    return list(part.ops.values())


@settings(max_examples=100)
@given(BRANCHES, SHOWN)
def test_each_op_is_held_once_whatever_segments_share_it(
    branches: list[list[tuple[int, bool]]], shown: list[Any]
) -> None:
    boards = Boards(3)
    reader, relay, liar = boards.peers
    reader.absorb(
        reader.board.receive(
            relay.peer, relay.peer, WritersShown((relay.credential, liar.credential)), boards.now
        )
    )
    segments = [branch(liar, versions) for versions in branches]
    expected: dict[bytes, None] = {}
    for at, left_out in [*shown, *((at, set()) for at in range(len(segments)))]:
        expected |= dict.fromkeys(heard(boards, relay, segments[at % len(segments)], left_out))
    live = {data for data in expected if UNKNOWN[0][0] not in data}
    assert {data for _, data in reader.board.replica.live()} == live
    forked = len({segment.signed.body for segment in segments}) > 1
    assert bool(reader.board.forked) == forked
    for disk in (None, [encode(record) for record in reader.board.snapshot()]):
        reader.restart(boards.now, disk)
        reader.board.check()
        assert {data for _, data in reader.board.replica.live()} == live
        assert bool(reader.board.forked) == forked
