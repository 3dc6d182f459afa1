"""The index selects what `where.matches` does, and a search can be read in pages."""

import itertools

import pytest

from mesh.definitions import where
from mesh.runtime.local_server.search import filters
from protocols.errors import Refused
from tests.unit.mesh.runtime.local_server.search.searched_board import put

TIMES = ["2026-05-01T13:00:00+02:00", "2026-05-01T11:00Z", "2026-05-01T09:00:00-04:00"]
SCALARS = [1, 5, "2026-05-01T12", *TIMES]
FIELDS = [*SCALARS, [], [1, 9], [2**63, 5], TIMES[::2], {"b": 1}, [{"b": [5]}, {"b": TIMES[0]}]]


def filters_to_try():
    for field, one in itertools.product(("a", "a.b"), SCALARS):
        yield from ({field: {test: one}} for test in ("$eq", "$ne", "$lte", "$contains"))
        yield from ({field: {"$gte": one, "$lt": other}} for other in SCALARS)
        yield {"$or": [{field: {"$in": [one, 9]}}, {"a.b": {"$exists": True}, "a": {"$ne": 5}}]}
        yield {"$or": [{field: one}, {"a": 9}]}
    for field, size in itertools.product(("a", "a.b"), (0, 1, 2, {"$gte": 1})):
        yield {field: {"$size": size}}
    deepest = {"a.b": {"$gte": TIMES[0], "$lt": TIMES[2]}}
    for _ in range(where.NESTING_LIMIT):
        deepest = {"$or": [{"a": {"$nin": SCALARS}}, deepest], "a": {"$exists": True}}
    yield deepest
    yield {"$or": [{"a": {"$gte": TIMES[0]}}] * where.CONDITIONS_LIMIT}


@pytest.mark.parametrize("few", [0, 1000])
def test_lists_times_and_alternatives_are_indexed_as_they_are_matched(board, monkeypatch, few):
    monkeypatch.setattr(filters, "FEW", few)
    values = {f"p/{number:02}": {"a": each, "text": "tea"} for number, each in enumerate(FIELDS)}
    board.write(*itertools.starmap(put, values.items()))
    for each in filters_to_try():
        wanted = [key for key in values if where.matches(where.parse(each), values[key])]
        assert board.keys(where=each, count=50) == wanted, each
        assert sorted(board.keys(where=each, count=50, text="tea")) == wanted, each


@pytest.mark.parametrize(
    "query", [{"where": {}}, {"text": "tea"}, {"vector": [1, 0]}, {"vector": [1, 0], "text": "tea"}]
)
def test_the_pages_of_a_search_add_up_to_the_whole(board, query):
    board.write(*(put(f"p/{n}", "tea" + " cup" * (n % 3), [1, n % 4]) for n in range(11)))
    pages = [board.keys(**query, count=4, offset=offset) for offset in (0, 4, 8, 12)]
    assert list(map(len, pages)) == [4, 4, 3, 0]
    assert list(itertools.chain(*pages)) == board.keys(**query, count=20)


@pytest.mark.parametrize("query", [{"offset": 10_000}, {"offset": 200, "vector": [1]}])
def test_a_page_beyond_the_limit_is_refused_and_not_empty(board, query):
    with pytest.raises(Refused, match="lower `offset`"):
        board.keys(text="tea", **query)
