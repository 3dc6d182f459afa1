"""What the two boards refuse, and how they say so."""

import datetime
from functools import partial
from typing import Any

import anyio
import msgspec
import pydantic
import pytest

from mesh.local.api.async_board import AsyncBoard
from mesh.local.errors import Refused
from mesh.local.generated.board import Board
from mesh.local.generated.strong import StrongBoard
from mesh.local.requests.board_requests import DEPOSIT_MOST, MICRO, BoardAsked, Edits
from mesh.local.requests.embedding import packed
from mesh.local.requests.strong_requests import TTL_MOST_S
from protocols.blackboard.values.pheromones import AMOUNT_LIMIT
from protocols.voting.ledger import TTL_MOST_MS


def answered(answer: Any) -> Board:
    """A board whose peer gives one answer."""
    return Board(lambda asked: asked.read(answer))


class Reading(pydantic.BaseModel):
    at: datetime.date
    metres: float


def test_pydantic_models_work_as_values_and_schemas_of_the_blackboard() -> None:
    asked: list[BoardAsked] = []
    reading = Reading(at=datetime.date(2026, 1, 2), metres=4.5)
    plain = {"at": "2026-01-02", "metres": 4.5}
    Board(asked.append).prefix("tides", Reading).put("brest", reading)
    assert asked[0].arguments["edits"][0]["value"] == plain
    told = {"key": "tides/brest", "type": "register", "value": plain}
    assert answered(told).prefix("tides", Reading).get("brest") == reading


def test_an_entry_that_is_not_of_the_type_is_named() -> None:
    told = {"key": "tides/brest", "type": "register", "value": {"at": "2026-01-02"}}
    with pytest.raises(
        msgspec.ValidationError, match=r"^tides/brest is not a valid Reading: .*metres"
    ):
        answered(told).prefix("tides", Reading).get("brest")
    with pytest.raises(
        msgspec.ValidationError, match=r"^tides/brest is not a valid Reading: .*metres"
    ):
        list(answered({"entries": [told], "more": False}).prefix("tides", Reading).ls())


def test_a_value_that_cannot_be_serialised_is_refused_by_its_type() -> None:
    with pytest.raises(TypeError, match="a value of type object cannot be serialised"):
        Edits().put("x", object())


@pytest.mark.parametrize("wrong", ["abc", [[0.5, 1.0]], [None], 7])
def test_an_invalid_vector_is_refused(wrong: Any) -> None:
    with pytest.raises(TypeError, match=r"a vector must be a list of numbers, .* as bytes: .+"):
        packed(wrong)


def test_an_empty_embedding_is_refused() -> None:
    with pytest.raises(ValueError, match="an embedding must have"):
        Edits().put("x", "text", embedding=[])


def test_a_text_is_searched_by_the_vector_from_its_embedder() -> None:
    asked: list[BoardAsked] = []

    async def ask(question: BoardAsked) -> None:
        asked.append(question)

    async def embed(text: str) -> list[float]:
        return [float(len(text))]

    Board(asked.append).search("tides", embed=lambda text: [float(len(text))])
    anyio.run(partial(AsyncBoard(ask).search, "tides", embed=embed))
    assert [each.arguments["vector"] for each in asked] == [packed([5.0])] * 2


def test_a_search_keeps_the_arguments_that_stored_runs_have_fingerprinted() -> None:
    board = Board(lambda asked: list(asked.arguments.items()))
    assert board.search([1]) == [("vector", packed([1])), ("count", 10), ("prefix", "")]
    for more in ({"text": "tide"}, {"where": {"team": "a"}}):
        assert board.search([1], **more)[0] == ("embedding", packed([1]))


def test_sense_reads_a_pheromone_and_gives_zero_for_an_absent_key() -> None:
    mark = {"key": "default/m", "type": "pheromone", "value": 2.5}
    assert answered(mark).sense("m") == 2.5
    assert answered(None).sense("m") == 0.0


def test_sense_refuses_a_key_that_is_not_a_pheromone() -> None:
    told = {"key": "default/m", "type": "register", "value": "text"}
    with pytest.raises(Refused, match=r"is a register, .* use `get`"):
        answered(told).sense("m")


@pytest.mark.parametrize("amount", [0, -1, 1e-7, 1e30, float("inf"), float("nan")])
def test_a_deposit_out_of_range_is_refused_with_the_range_in_whole_units(amount: float) -> None:
    with pytest.raises(ValueError, match=r"from 0\.000001 to 9007199254, not "):
        Edits().deposit("trail", amount)


def test_the_clients_deposit_limit_equals_the_blackboards() -> None:
    assert DEPOSIT_MOST == AMOUNT_LIMIT // MICRO


@pytest.mark.parametrize("ttl", [0, -1, 1e15, float("nan")])
def test_a_ttl_out_of_range_is_refused_with_the_valid_range(ttl: float) -> None:
    with pytest.raises(ValueError, match=rf"above zero and at most 1000000000 seconds, not {ttl}"):
        Edits().put("a", 1, ttl=ttl)


@pytest.mark.parametrize("ttl", [0, -1, TTL_MOST_S + 1, float("inf"), float("nan")])
def test_a_lease_that_no_peer_would_grant_is_not_asked_for(ttl: float) -> None:
    def ask(asked: BoardAsked) -> None:
        raise AssertionError("asked")

    with pytest.raises(ValueError, match="at most 86400 s"):
        StrongBoard(ask).lease("printer", ttl=ttl)


def test_a_full_strong_board_is_not_mistaken_for_a_conflict() -> None:
    told = {"done": False, "reason": "full", "version": 0, "values": []}
    board = StrongBoard(lambda asked: asked.read([told]))
    with pytest.raises(Refused, match="is full"):
        board.lease("printer")
    with pytest.raises(Refused, match="is full"):
        board.compare_and_set("leader", None, "anna")
    assert board.transaction(writes={"leader": "anna"}).reason == "full"


def test_the_clients_longest_lease_equals_the_electors() -> None:
    assert TTL_MOST_S * 1000 == TTL_MOST_MS
