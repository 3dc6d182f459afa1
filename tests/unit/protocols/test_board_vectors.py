"""The version vectors that tasks pass on."""

import sys

import pytest

from protocols.board_vectors import dated, dependencies_in, extended, is_shortened, joined
from protocols.signals import MISSED_FOR_MS, VECTOR_BYTES_LIMIT
from protocols.wire import encode

A, B = b"a" * 32, b"b" * 32


@pytest.mark.skipif(sys.version_info >= (3, 14), reason="it decodes any depth that fits a vector")
def test_a_vector_that_is_nested_too_deeply_names_nothing():
    nested = b"\x91\x97" + encode((A, 1, 1, (), 0, 0))[1:] + b"\x91" * 1990 + b"\x00"
    assert extended(nested, own := encode([(B, 1, 2)])) == own


def test_passing_a_write_round_neither_renews_it_nor_forgets_that_it_was_missed():
    plain = encode([(A, 1, 7)])
    early, late, missed = dated(plain, 1000), dated(plain, 2000), encode([(A, 1, 7, (), 1500)])
    assert joined(early, late) == joined(late, early) == dated(early, 3000) == early
    assert joined(late, missed, encode([(A, 1, 7, (), 1600)])) == missed
    assert joined(missed, further := encode([(A, 1, 8)])) == further


def test_the_oldest_entries_make_room_and_that_shows_until_they_would_have_expired():
    vector = b""
    for number in range(1, 61):
        assert number > 30 or not is_shortened(vector, number)
        vector = extended(vector, dated(encode([(bytes([number]) * 32, 2**60, 9)]), number))
    trace, *kept = [each.since_ms for each in dependencies_in(vector)]
    assert len(vector) <= VECTOR_BYTES_LIMIT
    assert kept == list(range(trace + 1, 61))
    assert is_shortened(vector, trace + MISSED_FOR_MS - 1)
    assert not is_shortened(vector, trace + MISSED_FOR_MS)
