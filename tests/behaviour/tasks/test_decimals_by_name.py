"""A caller that names a skill cannot compute with the text of a `Decimal` by mistake."""

import json
import pickle
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import pydantic
import pytest

from mesh import Agent, Context, TaskFailed
from mesh.local.values.json_values import json_bytes
from mesh.testing import LocalMesh, replay
from tests.support.tasks.earlier_runs import runs_begin_in

shop, desk = Agent("shop"), Agent("desk")
PRICE = Decimal("19.99")
REFUSAL = "convert it with Decimal"


class Line(pydantic.BaseModel):
    amount: Decimal | None


@dataclass
class Invoice:
    number: str
    due: datetime
    lines: list[Line]


@shop.skill
def price() -> Decimal:
    return PRICE


@shop.skill
def prices() -> Iterator[Decimal]:
    yield PRICE


@shop.skill
def invoice() -> Invoice:
    due = datetime(2027, 1, 5, tzinfo=ZoneInfo("Europe/Berlin"))
    return Invoice("12", due, [Line(amount=PRICE), Line(amount=None)])


async def doubles(ctx: Context, pause: float = 0) -> str:
    amount = await ctx.call("price")
    if pause:
        await ctx.sleep(pause)
    return 2 * amount


desk.workflow(name="durably", retries=0)(doubles)
desk.skill(name="plainly", retries=0)(doubles)


def exactly(amount: str) -> Decimal:
    return Decimal(amount)


@desk.skill
def takes(amount: Decimal) -> Decimal:
    return amount


@desk.workflow
async def passes_on(ctx: Context) -> list[Decimal]:
    amount = await ctx.call("price")
    await ctx.board.put("amount", {"net": amount})
    ctx.log("priced", amount=amount)
    agreed = (await ctx.tally(await ctx.map("price", [{}, {}]))).choice
    again = await ctx.call(takes, amount=amount)
    return [amount, await ctx.step(exactly, amount), again, agreed]


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(peers=3, agents={"peer-2": [shop], "peer-3": [desk]}) as mesh:
        yield mesh


@pytest.mark.parametrize(
    "mistake",
    [lambda it: 2 * it, lambda it: it + it, lambda it: it > "100", lambda it: max(it, it)],
)
def test_a_client_cannot_compute_with_the_text(mesh, mistake):
    client = mesh.client
    nested = client.submit("invoice").result()["lines"][0]["amount"]
    for amount in (
        client.call("price"),
        nested,
        client.handle(client.submit("price").id).result(),
        *client.stream("prices"),
        *client.map("price", [{}]),
    ):
        with pytest.raises(TypeError, match=REFUSAL):
            mistake(amount)


def test_only_the_decimals_of_a_task_that_is_looked_up_are_guarded(mesh):
    whole = mesh.client.handle(mesh.client.submit("invoice").id).result()
    assert whole == mesh.client.call("invoice")
    assert whole["number"] < "13"
    with pytest.raises(TypeError, match=REFUSAL):
        2 * whole["lines"][0]["amount"]


def test_what_is_right_for_a_text_still_works(mesh):
    amount, whole = mesh.client.call("price"), mesh.client.call("invoice")
    assert (amount == "19.99", amount == PRICE, amount != PRICE) == (True, True, False)
    assert (2 * Decimal(amount), amount + " EUR", {"19.99": 1}[amount]) == (
        2 * PRICE,
        "19.99 EUR",
        1,
    )
    assert type(pickle.loads(pickle.dumps(amount))) is type(whole["number"]) is str
    lines = [{"amount": "19.99"}, {"amount": None}]
    plain = {"number": "12", "due": "2027-01-05T00:00:00+01:00", "lines": lines}
    assert json.loads(json.dumps(whole)) == json.loads(json_bytes(whole)) == plain


@pytest.mark.parametrize("skill", ["plainly", "durably"])
def test_a_handler_cannot_compute_with_the_text(mesh, skill):
    with pytest.raises(TaskFailed, match=REFUSAL):
        mesh.client.call(skill)


def test_nor_can_a_workflow_that_another_worker_resumes():
    with LocalMesh(peers=1, agents=[shop, desk]) as mesh:
        run = mesh.client.submit("durably", pause=60).id
        mesh.run(20)
        mesh.kill("peer-1")
        mesh.restart("peer-1")
        with pytest.raises(TaskFailed, match=REFUSAL):
            mesh.client.handle(run).result()


def test_a_workflow_passes_the_text_on_and_replays_without_the_schema(mesh):
    run = mesh.client.submit(passes_on)
    assert run.result() == [PRICE] * 4
    assert replay(mesh.client.export(run.id), desk).outcome == "returned"


def test_an_earlier_run_gets_an_ordinary_text():
    with runs_begin_in(13), LocalMesh(peers=1, agents=[shop, desk]) as mesh:
        assert mesh.client.call("durably") == "19.9919.99"
