"""The values of a LangGraph thread come back whole from the pieces that they share."""

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.msgpack import encode

from mesh.integrations.langgraph.threads.pieces import PIECE_BYTES, SPANS_LIMIT, Pieces

ITEMS = st.sampled_from([0, "a", "b" * 100, "c" * 1500, "d" * 3000, "e" * (2 * PIECE_BYTES)])


def read_back(written, value):
    reader = Pieces(written.lengths)
    for name, start, end in reader.missing([value]):
        reader.learn(name, start, [piece for of, piece in written.unsaved if of == name][start:end])
    return b"".join(reader.parts(value))


@settings(max_examples=40, deadline=None)
@given(st.lists(st.lists(ITEMS, max_size=6), max_size=5))
def test_values_survive_any_edits_and_a_move_to_another_thread(versions):
    pieces, packed, values = Pieces({}), [], []
    for items in versions:
        packed += [encode([items]), encode([{"all": items, "some": items[:2]}])]
        values += [pieces.of_channel("items", packed[-2]), pieces.of_channel("dict", packed[-1])]
    assert [read_back(pieces, each) for each in values] == packed
    other = Pieces({})
    other.take_over(pieces, values[3:])
    assert [read_back(other, each) for each in values[3:]] == packed[3:]


def test_a_scattered_list_is_stored_anew():
    pieces, items = Pieces({}), [f"{number:100}" for number in range(SPANS_LIMIT + 1)]
    pieces.of_channel("items", encode([items]))
    value = pieces.of_channel("items", packed := encode([items[::-1]]))
    assert (len(value), read_back(pieces, value)) == (2, packed)
