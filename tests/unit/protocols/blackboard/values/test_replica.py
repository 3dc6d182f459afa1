"""Live ops read the same in whichever order they came."""

from itertools import permutations

import pytest

from protocols.blackboard.keys import LOG, MULTIVALUE, REGISTER, SET
from protocols.blackboard.log.ops import PUT, Op
from protocols.blackboard.values import replica
from protocols.wire import encode
from tests.support.protocols.board_values import KEY, Writer

LIAR = b"\x07" * 32
NOTHING = encode(None)


def branch(type_: str, field: bytes, value: bytes, number: int = 1, **more: int | bytes) -> Op:
    return Op(LIAR, 1, number, KEY, type_, field, PUT, value, (), 5, **more)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "branches",
    [
        [branch(REGISTER, b"", encode(value)) for value in (1, 2, 3)],
        [branch(REGISTER, b"", encode(1), expires_ms=ends) for ends in (0, 8, 9)],
        [branch(REGISTER, b"", encode(1), embedding=bytes([each] * 4)) for each in (1, 2)],
        [branch(MULTIVALUE, b"", encode(value)) for value in (1, 2)],
        [branch(LOG, b"same", encode(value)) for value in (1, 2)],
        [branch(LOG, field, encode(field)) for field in (b"one", b"other")],
        [branch(REGISTER, b"", NOTHING), branch(SET, NOTHING, NOTHING)],
    ],
)
def test_both_branches_read_the_same_in_any_order(branches: list[Op]) -> None:
    readings = []
    for order in permutations(branches):
        reader = Writer(1)
        reader.take((op, encode(op)) for op in order)
        readings.append(reader.replica.read(KEY, 0))
    assert readings[0] is not None
    assert readings == [readings[0]] * len(readings)


def test_an_overfull_cell_sets_the_same_ops_aside_in_any_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica, "BESIDE_LIMIT", 2)
    forked = [branch(REGISTER, b"", encode(value)) for value in (1, 2)]
    later = branch(REGISTER, b"", encode(3), number=2)
    images = []
    for order in permutations([*forked, later]):
        reader = Writer(1)
        reader.take((op, encode(op)) for op in order)
        images.append(reader.image())
    assert images == [images[0]] * len(images)
