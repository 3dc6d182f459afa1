"""Where a peer looks into a value: what goes by its plain form, and what by its types."""

from datetime import date, timedelta
from decimal import Decimal
from typing import Annotated, Any

import msgspec
import pytest

from mesh import Agent, Context, Refused, Sensitive
from mesh.definitions.typed_values import DECIMAL, TypedText
from mesh.testing import LocalMesh
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import settled, watching

TYPED = {"total": Decimal("19.90"), "on": date(2026, 5, 1), "paid": {7: True}}
PLAIN = {"total": "19.90", "on": "2026-05-01", "paid": {"7": True}}
agent = Agent("till")
day = agent.actor("day", key="on")


@agent.skill
async def spell(value: Any) -> str:
    return repr(value)


@agent.skill(cache=3600)
async def spell_once(value: Any) -> str:
    return repr(value)


@agent.skill
async def price() -> Any:
    return TYPED


@agent.skill
async def appraise(words: int) -> dict:
    return TYPED | {"reason": "so " * words}


@agent.workflow
async def double(ctx: Context) -> Any:
    decision = await ctx.decide(appraise, {"words": 1}, on="total")
    await ctx.sleep("1h")  # The decision is replayed.
    return 2 * decision.choice


@day.handler
async def count(ctx: Context, on: str) -> int:
    await ctx.memory.set("n", number := await ctx.memory.get("n", 0) + 1)
    return number


@agent.workflow
async def pay(ctx: Context, secret: Annotated[Any, Sensitive]) -> Annotated[Any, Sensitive]:
    def note():
        return {"amount": secret, "by": {secret: "key"}, "other": Decimal("3.25")}

    return await ctx.step(note)


@pytest.fixture
def mesh():
    with TokenMesh(peers=1, agents=agent, seed=1) as made:
        yield made


def test_an_idempotency_key_finds_its_task_whichever_form_its_input_has(mesh):
    keyed = mesh.client.options(key="k")
    assert keyed.call("spell", value=PLAIN) == keyed.call("spell", value=TYPED) == repr(PLAIN)
    first = mesh.client.board.post({"orders/1": PLAIN}, key="p")
    assert mesh.client.board.post({"orders/1": TYPED}, key="p").id == first.id


def test_a_cached_result_is_only_for_the_same_types(mesh):
    for value in (PLAIN, TYPED, PLAIN):
        assert mesh.client.call("spell_once", value=value) == repr(value)


def test_a_date_names_the_same_actor_as_its_text(mesh):
    assert [mesh.client.call(count, on=it["on"]) for it in (PLAIN, TYPED)] == [1, 2]


def test_sets_and_compare_and_set_go_by_the_plain_form_and_keep_the_types(mesh):
    board, strong = mesh.client.board, mesh.client.board.strong
    for value in (PLAIN, TYPED):
        board.add("a/set", value)
    assert board.get("a/set") == [TYPED]
    board.remove("a/set", PLAIN)
    assert not board.get("a/set")
    assert strong.compare_and_set("k", None, PLAIN)
    assert strong.compare_and_set("k", TYPED, TYPED)
    assert strong.get("k") == TYPED
    assert not strong.compare_and_set("k", TYPED | {"total": Decimal("19.9")}, 1)
    assert strong.compare_and_set("k", PLAIN, 1)


def test_a_field_of_a_map_is_text(mesh):
    board = mesh.client.board
    for number in (19, 0):
        with pytest.raises(Refused, match=f'field must be text, not int: write "{number}"'):
            board.set("a/map", number, 1)
    board.set("a/map", Decimal(0), 1)
    assert board.get("a/map") == {"0": 1}


def test_a_vote_compares_the_plain_form_and_its_voters_get_the_types():
    with LocalMesh(peers=4, agents=agent, seed=1) as mesh:
        assert mesh.client.decide("price", {}, options=[TYPED, {}]).choice == TYPED
        assert mesh.client.decide("price", {}, options=[PLAIN, {}]).choice == PLAIN
        assert mesh.client.decide("spell", {"value": TYPED}).choice == repr(TYPED)


def test_the_choice_of_a_vote_has_the_types_that_its_voters_gave():
    with LocalMesh(peers=4, agents=agent, seed=1) as mesh:
        decision = mesh.client.decide("price", {})
        assert (decision.choice, decision.outcome) == (TYPED, PLAIN)
        for words in (1, 5000):  # A long answer is abridged.
            decision = mesh.client.decide("appraise", {"words": words}, on="total")
            assert repr(decision.choice) == repr(TYPED["total"])
            assert decision.votes[0].whole["on"] == TYPED["on"]
        assert mesh.client.call(double) == Decimal("39.80")


def test_filters_and_sql_compare_a_decimal_as_a_number(mesh):
    board = mesh.client.board
    totals = {"a/1": Decimal("999.50"), "a/2": Decimal("5000.00"), "a/3": 2000, "a/4": "3000.00"}
    board.put_many({key: {"total": total} for key, total in totals.items()})
    for least, keys in ((1000, ["a/2", "a/3"]), (Decimal(1000), ["a/2", "a/3", "a/4"])):
        where = {"total": {"$gt": least}}
        assert [entry.key for entry in board.ls("a/", where=where)] == keys
        assert [hit.key for hit in board.search(where=where)] == keys
    assert board.search(where={"total": 5000})[0].value == {"total": totals["a/2"]}
    query = "select key from entries where value ->> 'total' < ? order by value ->> 'total' desc"
    assert board.sql(query, [Decimal("5000.00")]).rows == [["a/3"], ["a/1"]]


@pytest.mark.parametrize(("least", "keys"), [(100, {"1"}), (Decimal(100), {"1", "3"})])
def test_a_reaction_compares_a_decimal_as_a_number(least, keys):
    watcher, seen = watching(where={"total": {"$gt": least}})
    with LocalMesh(peers=1, agents=watcher, seed=1) as mesh:
        for number, total in enumerate([Decimal("100.01"), Decimal(99), "500"], 1):
            mesh.client.board.put(f"jobs/{number}", {"total": total})
        settled(mesh)
    assert {each[0] for each in seen} == keys


@pytest.mark.parametrize("least", [timedelta(14), "P14D"], ids=str)
def test_listings_searches_and_reactions_compare_a_duration_by_its_length(least):
    watcher, seen = watching(where=(where := {"term": {"$gt": least}}))
    with LocalMesh(peers=1, agents=watcher, seed=1) as mesh:
        board = mesh.client.board
        board.put_many({f"jobs/{days}": {"term": timedelta(days)} for days in (7, 30, 100)})
        settled(mesh)
        for found in (board.ls("jobs/", where=where), board.search(where=where)):
            assert [each.key for each in found] == ["jobs/100", "jobs/30"]
    assert {each[0] for each in seen} == {"30", "100"}


@pytest.mark.parametrize("secret", [Decimal("8731.55"), Decimal("9.5"), date(1984, 2, 29)], ids=str)
def test_a_typed_secret_is_masked_for_a_token(mesh, secret):
    handle = mesh.client.submit("pay", secret=secret)
    assert handle.result()["amount"] == secret
    operator = mesh.connect(token=mesh.client.tokens.create("ops", all_runs=True, skills="").token)
    steps, why = (operator.ask(verb, {"task": handle.id}) for verb in ("steps", "why"))
    assert steps["steps"][0]["value"]
    for shown in (steps["steps"][0]["value"], why["input"], why["result"]):
        assert str(secret).encode() not in msgspec.json.encode(shown)


def test_a_typed_text_outside_a_value_is_an_ordinary_text(mesh):
    edit = {"key": TypedText(DECIMAL, "1.5"), "action": "put", "value": TypedText(DECIMAL, "2.5")}
    mesh.client.ask("board.write", {"edits": [edit]})
    assert mesh.client.board.get("1.5") == Decimal("2.5")
