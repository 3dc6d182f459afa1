"""Whatever a local request holds: it is refused and nothing has changed, or all can read it."""

from hypothesis import given, settings
from hypothesis import strategies as st

from protocols.blackboard.commands import Edit
from protocols.blackboard.keys import TYPES
from protocols.blackboard.log.ops import decode_op
from protocols.blackboard.writes.edits import ACTIONS
from protocols.errors import Refused
from protocols.wire import encode
from tests.support.protocols.boards import Boards, Peer

NUMBERS = st.one_of(
    st.integers(-2, 2),
    st.sampled_from(
        [2**at + more for at in (31, 40, 53, 62, 63, 64, 70) for more in (-1, 0, 1)]
        + [-(2**at) for at in (53, 62, 63)]
    ),
)
TEXTS = st.one_of(
    st.text(max_size=5), st.sampled_from(["default/a", "a//b/", "x" * 300, "é" * 130])
)
PLAIN = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(-(2**63), 2**64 - 1), st.floats(), TEXTS),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(TEXTS, inner, max_size=3)),
    max_leaves=5,
)
VALUES = st.one_of(
    PLAIN.map(encode),
    st.binary(max_size=6),
    st.integers(1, 1100).map(lambda depth: b"\x91" * depth + b"\1"),
)
EDITS = st.builds(
    Edit,
    key=st.one_of(st.sampled_from(["default/a", "default/b"]), TEXTS),
    action=st.one_of(st.sampled_from(sorted(ACTIONS)), TEXTS),
    value=VALUES,
    field=TEXTS,
    type=st.one_of(st.just(""), st.sampled_from(TYPES), TEXTS),
    ttl_ms=st.one_of(st.just(0), NUMBERS),
    half_life_ms=st.one_of(st.just(0), NUMBERS),
    embedding=st.one_of(st.just(b""), st.binary(max_size=9), st.just(b"\0\0\x80\x3f")),
)


def live(peer: Peer) -> list[bytes]:
    return sorted(data for _, data in peer.board.replica.live())


@settings(max_examples=150)
@given(st.lists(EDITS, min_size=1, max_size=4))
def test_what_a_request_may_write_everybody_can_read(edits: list[Edit]) -> None:
    boards = Boards(2)
    writer, other = boards.peers
    before = len(writer.disk)
    try:
        boards.write(writer, *edits)
    except Refused:
        assert len(writer.disk) == before
        assert not len(writer.board.replica)
    assert not other.blamed
    written = live(writer)
    assert live(other) == written
    for disk in (None, [encode(record) for record in writer.board.snapshot()]):
        writer.restart(boards.now, disk)
        assert live(writer) == written
    for _, data in writer.board.replica.live():
        writer.board.read(decode_op(data).key, 0)
