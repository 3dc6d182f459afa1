"""Live ops read the same in whichever order they came, and keys are in theirs."""

import sys
from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.blackboard.keys import LOG, MULTIVALUE, REGISTER, SET
from protocols.blackboard.log.ops import PUT, Op
from protocols.blackboard.values import replica
from protocols.blackboard.values.replica import CHANGED_LIMIT, SortedKeys, give_back_room
from protocols.wire import encode
from tests.support.protocols.board_values import KEY, Writer

KEYS = st.text("ab/", max_size=4)


@given(st.lists(st.tuples(st.booleans(), KEYS, KEYS, KEYS), max_size=40))
def test_a_look_finds_what_a_search_of_all_would(steps: list[tuple[bool, str, str, str]]) -> None:
    keys: dict[str, None] = {}
    ordered = SortedKeys(keys)
    for is_looked_at, key, prefix, after in steps:
        if keys.pop(key, key) is not None:
            keys[key] = None
        ordered.changed(key)
        if is_looked_at:
            expected = sorted(each for each in keys if each.startswith(prefix) and each > after)
            assert list(ordered.under(prefix, after)) == expected


def test_where_much_has_changed_all_are_sorted() -> None:
    keys: dict[str, None] = {}
    ordered = SortedKeys(keys)
    for number in range(2 * CHANGED_LIMIT)[::-1]:
        keys[f"{number:05}"] = None
        ordered.changed(f"{number:05}")
    assert list(ordered.under("", "")) == sorted(keys)
    del keys["00007"]
    ordered.changed("00007")
    assert next(ordered.under("00", "00006")) == "00008"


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


def test_of_too_many_ops_in_a_cell_the_same_are_set_aside(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "BESIDE_LIMIT", 2)
    forked = [branch(REGISTER, b"", encode(value)) for value in (1, 2)]
    later = branch(REGISTER, b"", encode(3), number=2)
    images = []
    for order in permutations([*forked, later]):
        reader = Writer(1)
        reader.take((op, encode(op)) for op in order)
        images.append(reader.image())
    assert images == [images[0]] * len(images)


def test_a_table_gives_back_the_room_of_entries_that_are_gone_and_keeps_the_rest() -> None:
    table = {number: str(number) for number in range(50_000)}
    for number in range(10, 50_000):
        del table[number]
    full = sys.getsizeof(table)
    give_back_room(table)
    assert list(table.items()) == [(number, str(number)) for number in range(10)]
    assert sys.getsizeof(table) < full / 1000
