"""The pages of the blackboard view, from a simulated peer."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest

from mesh import Agent, Edits
from mesh.testing import LocalMesh
from mesh.web import board_search
from mesh.web.board_search import Wanted, find


def number_of(entry):
    return entry["value"]["n"] if isinstance(entry["value"], dict) else entry["key"]


@pytest.fixture
def pages(monkeypatch):
    async def ask(verb, **arguments):
        return thread.submit(mesh.client.ask, verb, arguments).result()

    def read(cursor=None, **wanted):
        page = asyncio.run(find(ask, Wanted(**wanted), cursor))
        rest = read(page.following, **wanted) if page.following else []
        return [[number_of(each) for each in page.entries], *rest]

    for name, value in {"PAGE": 2, "SCANNED_LIMIT": 3, "RANKED_LIMIT": 4}.items():
        monkeypatch.setattr(board_search, name, value)
    with LocalMesh(peers=1, agents=Agent("a"), seed=1) as mesh, ThreadPoolExecutor(1) as thread:
        edits = Edits()
        for n in range(6):
            edits.put(f"docs/{n}", {"n": n, "is": "refund" if n == 4 else "x"}, embedding=[n, 1])
        edits.put("texts/ÉTÉ", {"n": 6, "is": 'E\u0301cole: say "hi" to C:\\Straße'})
        edits.put("sums/inner", {"n": 7, "rate": 1e-7, "most": 1e22, "price": Decimal("19.90")})
        edits.put("sums/rate", 1e-7).put("sums/total", 0.1 + 0.2)
        mesh.client.board.write(edits)
        yield read


def test_an_exact_text_is_looked_for_in_a_bounded_number_of_entries_at_a_time(pages):
    assert pages(text="FUND", prefix="docs/") == [[], [4]]
    assert pages(text="ocs/", prefix="do") == [[0, 1], [2, 3], [4, 5]]


@pytest.mark.parametrize("text", ["école", "été", 'say "hi"', "c:\\STRASSE", '"n": 6, "is"'])
def test_an_exact_text_is_found_as_it_is_shown_in_any_case(pages, text):
    assert pages(text=text, prefix="texts/") == [[6]]
    assert pages(text=f"{text}x", prefix="texts/") == [[]]


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("1e-07", [7, "sums/rate"]),
        ("1e-7", [7, "sums/rate"]),
        ('"most": 1e+22', [7]),
        ('"price": "19.90"', [7]),
        ("0.30000000000000004", ["sums/total"]),
        ("1e-08", []),
    ],
)
def test_a_number_is_found_as_a_list_or_a_form_spells_it(pages, text, found):
    assert pages(text=text, prefix="sums/") == [found]


def test_a_filter_with_a_key_twice_is_refused(pages):
    with pytest.raises(ValueError, match="'n' comes twice"):
        pages(where='{"n": 1, "n": 2}')


def test_words_fields_and_similar_entries_are_found_through_the_index(pages):
    assert pages(text="refunds", prefix="do", ranked=True) == [[4]]
    assert pages(like="docs/5", where='{"is": "x"}') == [[5, 3], [2, 1]]
    with pytest.raises(ValueError, match="no embedding"):
        pages(like="docs/")
