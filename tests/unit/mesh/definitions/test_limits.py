"""What a value may be is measured on its bytes, the same way everywhere."""

import sys
import tracemalloc

import msgspec
import pytest

from mesh.definitions.limits import DEPTH_LIMIT, ITEMS_LIMIT, NotAValue, check_value, is_whole
from mesh.local.errors import Refused
from mesh.local.ipc.codec import ARGUMENTS_DEPTH, encode_arguments
from mesh.local.ipc.value_encoding import encode_inputs

encode = msgspec.msgpack.encode

LISTS, OBJECTS = b"\x91", b"\x81\xa1x"
"""What begins a list of one element, and an object of one key."""


def nested(depth, head=LISTS):
    return msgspec.Raw(head * (depth - 1) + b"\x90")


def long_list(count, item):
    return b"\xdd" + count.to_bytes(4) + item * count


def is_accepted(value, around=0):
    try:
        check_value(value, around)
    except NotAValue:
        return False
    return True


@pytest.mark.parametrize("head", [LISTS, OBJECTS])
def test_the_limit_of_depth_itself_is_allowed_and_one_more_is_not(head):
    assert is_accepted(nested(DEPTH_LIMIT, head))
    for depth in (DEPTH_LIMIT + 1, 990, 100_000):
        with pytest.raises(NotAValue, match="nested deeper than 128"):
            check_value(nested(depth, head))


@pytest.mark.parametrize("head", [LISTS, OBJECTS])
def test_depth_is_the_same_in_an_environment_that_has_msgspec_alone(head, monkeypatch):
    monkeypatch.setattr("mesh.definitions.limits.msgpack", None)
    assert is_accepted(nested(DEPTH_LIMIT, head))
    assert not is_accepted(nested(DEPTH_LIMIT + 1, head))
    assert is_accepted(encode([[1], {"a": []}] * DEPTH_LIMIT))


def test_what_holds_values_may_be_some_levels_deeper():
    assert is_accepted(nested(DEPTH_LIMIT + 3), around=3)
    assert not is_accepted(nested(DEPTH_LIMIT + 4), around=3)


def test_depth_is_the_same_however_deep_the_caller_is():
    def called_from(levels):
        if levels:
            return called_from(levels - 1)
        return is_accepted(nested(DEPTH_LIMIT)), is_accepted(nested(DEPTH_LIMIT + 1))

    assert called_from(0) == called_from(sys.getrecursionlimit() // 2) == (True, False)


@pytest.mark.parametrize(
    "value",
    [
        [{"x": [i]} for i in range(1_000)],
        ["\u00df\u4e00" * 1_000],
        b"\x91" * 10_000,
        ["\x00" * 40, b"\x92" * 300, "x" * 70_000, b"\x93" * 70_000, 2**40, -(2**40), 1.5, None],
    ],
)
def test_depth_is_not_mistaken_for_breadth_or_for_text(value):
    check_value(encode(value))


@pytest.mark.parametrize("item", [b"\x90", b"\x07", b"\xcb" + b"\x91" * 8, b"\xcd\x99\x99"])
def test_the_limit_of_items_itself_is_allowed_and_one_more_is_not(item):
    assert is_accepted(long_list(ITEMS_LIMIT - 1, item))
    with pytest.raises(NotAValue, match="more than 1,048,576 items"):
        check_value(long_list(ITEMS_LIMIT, item))


def test_items_are_counted_in_all_lists_and_objects_together():
    # Every kind of item that has a length of its own lies between the lists that count.
    between = encode([2**40, 0.5, "x" * 20, "x" * 40, "x" * 300, b"x" * 40, b"x" * 300, {"a": {}}])
    half = long_list(ITEMS_LIMIT // 2 - 20, b"\x90")
    assert is_accepted(b"\x93" + half + between + half)
    assert not is_accepted(b"\x93" + half + between + long_list(ITEMS_LIMIT // 2 + 20, b"\x90"))
    assert not is_accepted(b"\x93" + between + half + long_list(ITEMS_LIMIT // 2 + 20, b"\x90"))


def test_measuring_keeps_nothing_of_the_value():
    value = long_list(8_000_000, b"\x90")
    tracemalloc.start()
    try:
        assert not is_accepted(value)
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < 4 * len(value)


def test_measuring_ends_for_any_malformed_bytes():
    for junk in (
        b"\xc1",
        b"\xdd\xff\xff\xff\xff",
        b"\x92" * 200 + b"\xc1",
        b"\xdb\xff\xff\xff\xff",
    ):
        is_accepted(junk * 10)
        is_accepted(junk * (2 * ITEMS_LIMIT // len(junk)))


@pytest.mark.parametrize("encode_it", [encode_inputs, encode_arguments])
def test_a_client_refuses_what_no_peer_would_take_before_it_sends_anything(encode_it):
    deep = []
    for _ in range(DEPTH_LIMIT + ARGUMENTS_DEPTH):
        deep = [deep]
    for value, why in ((deep, "nested deeper"), ([0] * ITEMS_LIMIT, "items")):
        with pytest.raises(Refused, match=why) as refused:
            encode_it({"value": value})
        assert refused.value.kind == "InvalidInput"


EVERY_KIND = [
    None, True, False, 0, 127, 128, 2**16, 2**32, 2**63, -1, -33, -200, -(2**16), -(2**40), 0.5,
    "", "\u00df" * 10, "x" * 40, "x" * 300, "x" * 70_000, b"x", b"x" * 300, b"x" * 70_000,
    [0] * 20, [0] * 70_000, {"a": 1}, dict.fromkeys(map(str, range(20))),
    dict.fromkeys(map(str, range(70_000))), {1: 2}, msgspec.msgpack.Ext(5, b"x" * 4),
    msgspec.msgpack.Ext(5, b"x" * 5), [[]], {"a": {}},
]  # fmt: skip


@pytest.mark.parametrize("value", EVERY_KIND, ids=lambda value: repr(value)[:12])
def test_is_whole_accepts_exactly_one_complete_value(value):
    data = encode(value)
    assert is_whole(data)
    assert is_whole(LISTS * 5_000 + data)
    assert not is_whole(data + b"\x00")
    assert not is_whole(data[:-1])


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\xa1\xff", b"\xd9\x01\xff", b"\x81\x90\x00"])
def test_is_whole_rejects_undecodable_bytes(data):
    assert not is_whole(data)
    assert not is_whole(b"\x91" * 2_000 + data)
