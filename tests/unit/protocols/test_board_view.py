"""The version vectors that tasks pass on."""

from protocols.board_view import extended, together
from protocols.wire import encode

A, B = b"a" * 32, b"b" * 32


def test_a_vector_that_is_nested_too_deeply_names_nothing():
    nested = b"\x91\x96" + encode((A, 1, 1, (), 0))[1:] + b"\x91" * 1990 + b"\x00"
    own = encode([(B, 1, 2, (), 0)])
    assert extended(nested, encode([(B, 1, 2)])) == together(nested, own) == own


def test_vectors_together_name_a_missed_write_once():
    first, second = (A, 1, 7, (), 1000), (B, 1, 2, (), 0)
    assert together(encode([first]), encode([(A, 1, 7, (), 2000), second])) == encode(
        [first, second]
    )
