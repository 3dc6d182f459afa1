"""The numbers of docs/contribute/protocol-limits.md are reached; shared keys may hold anything."""

from collections.abc import AsyncIterator

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.agent.context import spending
from mesh.testing import LocalMesh
from protocols.limits import rates
from protocols.limits.money import budgets, ledger
from protocols.tasks import bounds
from protocols.tasks.dispatch import loops
from protocols.tasks.worker import streams

agent = Agent("crowds")


@agent.skill(slots=8)
async def hold(ctx: Context, count: int = 1) -> None:
    async def one():
        async with ctx.reserve(tokens=10):
            ctx.log("held")
            await ctx.sleep(2)
            ctx.spend(tokens=1)

    await ctx.gather(*[one() for _ in range(count)])


@agent.skill
async def spend_while_holding(ctx: Context) -> None:
    spent = []

    async def reserve():
        async with ctx.reserve(tokens=10):
            while not spent:
                await ctx.sleep(1)

    async def spend():
        await ctx.sleep(1)
        await ctx.spend(tokens=1)
        spent.append(True)

    await ctx.gather(reserve(), spend())


@agent.skill(slots=8)
async def turn(ctx: Context, name: str = "a") -> None:
    await ctx.limit(name, "1/2s")


@agent.skill
def echo(number: int) -> int:
    return number


@agent.skill
async def calls(ctx: Context, numbers: list[int]) -> list[int]:
    return [await ctx.call(echo, number=number) for number in numbers]


@agent.skill
async def count(ctx: Context) -> AsyncIterator[int]:
    for number in range(2):
        yield number
        await ctx.sleep(1)


@pytest.fixture
def mesh():
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        yield mesh


@pytest.mark.parametrize(("module", "skill"), [(budgets, hold), (rates, turn)])
def test_handlers_for_whose_wait_there_is_no_room_ask_again(mesh, monkeypatch, module, skill):
    monkeypatch.setattr(module, "REQUESTS_LIMIT", 1)
    client = mesh.client.options(budget={"tokens": 15}, principal="acme")
    handles = [client.submit(skill) for _ in range(4)]
    mesh.run(1)
    waits = [client.task(each.id)["waits_for"] or "" for each in handles]
    assert sum("budget" in each or "rate limit" in each for each in waits) == 1
    assert [each.result() for each in handles] == [None] * 4


def test_a_leader_keeps_no_more_reservations_of_an_attempt_than_it_may(mesh, monkeypatch):
    monkeypatch.setattr(budgets, "HOLDS_LIMIT", 2)
    mesh.client.options(budget={"tokens": 100}).call(hold, count=3)
    assert [round(line.at) for line in mesh.logs] == [0, 0, 2]


def test_a_handler_is_told_when_it_reserves_too_often_at_once(mesh, monkeypatch):
    assert spending.OPEN_LIMIT == bounds.HOLDS_LIMIT
    monkeypatch.setattr(spending, "OPEN_LIMIT", 2)
    with pytest.raises(TaskFailed, match="has 2 open budget reservations"):
        mesh.client.options(budget={"tokens": 100}).call(hold, count=3)


def test_an_attempt_that_holds_all_its_reservations_can_still_spend(mesh, monkeypatch):
    monkeypatch.setattr(budgets, "HOLDS_LIMIT", 1)
    monkeypatch.setattr(spending, "OPEN_LIMIT", 1)
    handle = mesh.client.options(budget={"tokens": 100}).submit(spend_while_holding)
    mesh.run(10)
    assert mesh.client.task(handle.id)["state"] == "done"


def test_skills_that_an_account_has_no_room_for_are_added_up(mesh, monkeypatch):
    monkeypatch.setattr(ledger, "SKILLS_LIMIT", 1)
    handle = mesh.client.options(budget={"calls": 9}).submit(calls, numbers=[1, 2])
    handle.result()
    by = mesh.client.task(handle.id)["spent_by"]
    assert {skill: by[skill]["calls"] for skill in by} == {"calls": 1, ledger.OTHERS: 2}


def test_a_new_name_waits_until_another_is_idle(mesh, monkeypatch):
    monkeypatch.setattr(rates, "NAMES_LIMIT", 1)
    mesh.client.call(turn, name="a")
    assert mesh.now < 1
    mesh.client.call(turn, name="b")
    assert mesh.now > 5


def test_the_call_that_was_made_longest_ago_is_counted_no_more(mesh, monkeypatch):
    monkeypatch.setattr(loops, "COUNTS_LIMIT", 2)
    client = mesh.client.options(repeats=1)
    assert client.call(calls, numbers=[1, 2, 3, 1]) == [1, 2, 3, 1]
    with pytest.raises(TaskFailed, match="LoopDetected"):
        client.call(calls, numbers=[1, 2, 1])


def test_a_reader_for_whom_there_is_no_room_has_the_parts_with_the_result(mesh, monkeypatch):
    monkeypatch.setattr(streams, "READERS_LIMIT", 0)
    assert [(part, round(mesh.now)) for part in mesh.client.stream(count)] == [(0, 2), (1, 2)]


@pytest.mark.parametrize("nonsense", [5, "", {"spent": [1]}, [[2**50, 1]] * 700], ids=type)
def test_nonsense_in_a_shared_key_counts_as_nothing(mesh, nonsense):
    keys = ("mesh/budgets/acme", "mesh/rates/named/a/requests/2000", "mesh/schedules/turn")
    for key in keys:
        mesh.client.board.strong.transaction(writes={key: nonsense})
    assert mesh.client.budget("acme")["spent"]["calls"] == 0
    mesh.client.options(budget={"calls": 1}, principal="acme", deadline=5).call(turn)
    mesh.client.schedule("@daily", turn)
    mesh.run(1)
    assert nonsense not in map(mesh.client.board.strong.get, keys)
