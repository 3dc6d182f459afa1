"""The rules of the W3C's trace context for ``traceparent`` and ``tracestate``."""

import pytest

from protocols.trace_context import (
    TRACESTATE_LIMIT,
    below,
    carried,
    continued,
    is_sampled,
    span_id,
)

TRACE, SPAN = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"


@pytest.mark.parametrize(
    ("given", "passed_on"),
    [
        (f"00-{TRACE}-{SPAN}-01", f"00-{TRACE}-{SPAN}-01"),
        (f" 00-{TRACE}-{SPAN}-00\t", f"00-{TRACE}-{SPAN}-00"),
        # Flags that nobody has defined are not passed on.
        (f"00-{TRACE}-{SPAN}-ff", f"00-{TRACE}-{SPAN}-01"),
        (f"00-{TRACE}-{SPAN}-08", f"00-{TRACE}-{SPAN}-00"),
        # A later version is used as far as it is known, whatever it says besides.
        (f"cc-{TRACE}-{SPAN}-01", f"00-{TRACE}-{SPAN}-01"),
        (f"cc-{TRACE}-{SPAN}-01-what-the-future-will-be-like", f"00-{TRACE}-{SPAN}-01"),
        (f"cc-{TRACE}-{SPAN}-01.what", ""),
        (f"cc-{TRACE}-{SPAN}", ""),
        (f"00-{TRACE}-{SPAN}-01-more", ""),
        (f"ff-{TRACE}-{SPAN}-01", ""),
        (f"00-{TRACE.upper()}-{SPAN}-01", ""),
        (f"00-{'0' * 32}-{SPAN}-01", ""),
        (f"00-{TRACE}-{'0' * 16}-01", ""),
        (f"00-{TRACE}-{SPAN}-1", ""),
        (f"0-{TRACE}-{SPAN}-01", ""),
        ("", ""),
        ("x" * 10_000, ""),
    ],
)
def test_what_can_be_read_is_passed_on_and_all_else_is_ignored(given: str, passed_on: str) -> None:
    assert continued(given) == passed_on


def test_what_a_span_asks_for_is_below_it_and_as_sampled() -> None:
    own = span_id("run", "task", 1)
    assert below(f"00-{TRACE}-{SPAN}-00", own) == f"00-{TRACE}-{own}-00"
    assert below("", own) == ""


def test_only_who_says_so_is_not_sampled() -> None:
    assert is_sampled(f"00-{TRACE}-{SPAN}-01")
    assert not is_sampled(f"00-{TRACE}-{SPAN}-00")
    assert is_sampled("")


EVERY_CHARACTER = "".join(map(chr, range(0x20, 0x7F))).replace(",", "").replace("=", "")


def entries(count: int, size: int = 16) -> str:
    """So many entries, of so many characters each."""
    return ",".join(f"k{n}=".ljust(size, "v") for n in range(count))


@pytest.mark.parametrize(
    ("given", "passed_on"),
    [
        ("congo=t61rcWkgMzE,rojo=00f067aa0ba902b7", None),
        ("a_-*/0@b=1,0=2", None),
        (f"all={EVERY_CHARACTER}", None),
        ("foo=1 \t , \t bar= 2,,\tbaz=3", None),
        (" foo=1\t", "foo=1"),
        (entries(32, 15), None),
        (entries(33, 10), ""),
        ("foo=1,foo=2", ""),
        ("foo=1,bar", ""),
        ("foo =1", ""),
        ("FOO=1", ""),
        ("@foo=1", ""),
        ("foo=bar=baz", ""),
        ("foo=,bar=3", ""),
        ("foo=1\r\nhost: evil", ""),
        ("foo=é", ""),
        (f"{'z' * 256}=1", None),
        (f"{'z' * 257}=1", ""),
        (f"z={'1' * 257}", ""),
        ("", ""),
        (" ,\t, ", ""),
        ("," * 1_000_000, ""),
    ],
    ids=lambda text: repr(text)[:24],
)
def test_a_state_is_passed_on_as_it_came_or_not_at_all(given: str, passed_on: str | None) -> None:
    assert carried(given) == (given if passed_on is None else passed_on)


def test_of_a_state_that_is_too_long_whole_entries_go_the_long_ones_first() -> None:
    short, long = entries(10, 40).split(","), [f"l{n}=".ljust(130, "v") for n in range(2)]
    assert carried(",".join([long[0], *short, long[1]])) == ",".join(short)
    assert carried(",".join([long[0], *short[:8], long[1]])) == ",".join([long[0], *short[:8]])
    many = entries(32, 40)
    assert carried(many) == ",".join(many.split(",")[:12])
    assert len(carried(many)) <= TRACESTATE_LIMIT
