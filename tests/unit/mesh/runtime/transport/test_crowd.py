"""Which unauthenticated connection makes room."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh.runtime.transport.crowd import TIME_TO_SPEAK_S, Crowd, origin_of


def chosen(names, waited_s):
    """A name is an address and a number. In capitals, that connection has spoken."""
    crowd = Crowd(str.isupper)
    for name in names.split():
        crowd.add(name, name[0].lower(), 0)
    return crowd.pop(waited_s)


@pytest.mark.parametrize(
    ("names", "waited_s", "expected"),
    [
        ("A1 a2 a3", 0, "a2"),
        ("A1 A2 a3", 1, "A1"),
        ("A1 A2 b1 A3", 1, "b1"),
        ("b1 A1 A2 A3", 0, "A1"),
        ("B1 A1 A2 c1", 1, "A1"),
        ("A1 b1", 1, "A1"),
    ],
)
def test_the_silent_go_first_and_then_those_of_the_fullest_address(names, waited_s, expected):
    assert chosen(names, waited_s) == expected


@given(st.lists(st.tuples(st.booleans(), st.floats(0, 2 * TIME_TO_SPEAK_S)), min_size=8))
def test_one_address_never_pushes_out_the_handshakes_of_another(flood):
    honest = {"first", "second", "third"}
    speaking = honest | {number for number, (speaks, _) in enumerate(flood) if speaks}
    crowd, now = Crowd(speaking.__contains__), 0
    for name in sorted(honest):
        crowd.add(name, "192.0.2.1", now)
    for number, (_, pause_s) in enumerate(flood):
        now += pause_s
        crowd.add(number, f"2001:db8::{number:x}", now)
        if len(crowd) > 7:
            assert crowd.pop(now) not in {*honest, number}
    assert len(crowd) == 7


def test_an_ipv4_address_is_the_same_at_a_port_for_both_families():
    assert origin_of("::ffff:192.0.2.1") == origin_of("192.0.2.1") != origin_of("::ffff:192.0.2.2")
    assert origin_of("fe80::1%eth0") == origin_of("fe80::2") != origin_of("2001:db8::1")
