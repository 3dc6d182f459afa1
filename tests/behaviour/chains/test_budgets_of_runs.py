"""A run's own budget in the work that follows from its writes, also after the run is over.

`access/test_every_cost_is_limited.py` has the ways to cause such work.
"""

import asyncio
import re

import pytest

from mesh import Agent, Context
from mesh.core.settings import CoreSettings
from mesh.testing import LocalMesh
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.state import head_starts
from tests.support.local_mesh.tables import table_of_rules

ONE_DOLLAR = {"usd": 1}
ASKING = {"usd": 1, "ask": True}


def desk(peers=3, **terms):
    agent, paid, seen = Agent("desk"), [], []

    async def pay(ctx, key):
        async with ctx.reserve(usd=0.4):
            paid.append(key)
            ctx.spend(usd=0.4)

    @agent.workflow
    async def plan(ctx: Context, stays: float = 0, prefix: str = "questions") -> None:
        for number in range(4):
            await ctx.board.put(f"{prefix}/{number}", 1)
        await ctx.sleep(stays)

    @agent.on("questions/", **terms)
    async def answer(ctx: Context, key: str) -> None:
        await ctx.step(lambda: pay(ctx, key))

    @agent.on("later/")
    async def later(ctx: Context, key: str) -> None:
        await ctx.sleep(60)
        await ctx.step(lambda: pay(ctx, key))

    @agent.on("status/", deletes=True)
    async def show(ctx: Context, key: str, value: str | None = None) -> None:
        seen.append(value)

    @agent.on("files/", deletes=True)
    async def unindex(ctx: Context, key: str, value: int | None = None) -> None:
        if value is None:
            await ctx.step(lambda: pay(ctx, key))

    @agent.skill
    async def deletes(ctx: Context) -> None:
        for number in range(7):
            await ctx.board.delete(f"files/{number}")

    @agent.skill
    async def cleans_up(ctx: Context) -> None:
        try:
            await asyncio.sleep(60)
        finally:
            await ctx.board.put_many({"status/1": "stopped", "questions/1": 1})

    @agent.skill
    async def spends_all(ctx: Context) -> None:
        await ctx.spend(usd=1)
        await ctx.board.delete("status/1")

    @agent.skill
    async def add(ctx: Context, items: int) -> None:
        await ctx.board.increment("unsent/all", items)

    @agent.on("unsent/", above=5, within=10)
    async def flush(ctx: Context, key: str, value: int) -> None:
        await ctx.board.increment(key, -value)
        await ctx.step(lambda: pay(ctx, value))

    return (
        LocalMesh(peers=peers, agents=agent, dead_letters=["answer", "later", "unindex"]),
        paid,
        seen,
    )


def failures(mesh):
    return [each for each in mesh.client.tasks() if each["error"]]


def test_the_error_names_the_run_and_its_advice_works():
    local, paid, _ = desk()
    with local as mesh:
        run = mesh.client.options(budget=ONE_DOLLAR).submit("plan")
        mesh.run(20)
        bill = mesh.client.task(run.id)
        assert (len(paid), bill["spent"]["usd"], bill["posts_spent"]["usd"]) == (2, 0.8, 0.8)
        failed = failures(mesh)
        message = failed[0]["error"]["message"]
        assert f"for task {run.id} is used up" in message
        assert "principal=" in message
        mesh.client.budget(re.search(r"mesh budget (\S+) --reset", message)[1], reset=True)
        for each in failed:
            mesh.client.redrive(each["task"])
        mesh.run(20)
        assert (len(paid), mesh.client.task(run.id)["spent"]["usd"]) == (4, 1.6)


@pytest.mark.parametrize(
    ("terms", "payments", "billed"),
    [
        ({"principal": "house"}, 4, 0),
        ({"budget": {"usd": 9}}, 2, 0.8),
        ({"budget": {"usd": 0.3}}, 0, 0),
    ],
)
def test_only_a_principal_takes_the_cost_over(terms, payments, billed):
    local, paid, _ = desk(1, **terms)
    with local as mesh:
        run = mesh.client.options(budget=ONE_DOLLAR).submit("plan")
        mesh.run(20)
        assert (len(paid), mesh.client.task(run.id)["spent"]["usd"]) == (payments, billed)


@table_of_rules
@pytest.mark.parametrize(("answer", "payments"), [("yes", 4), ("no", 2)])
@pytest.mark.parametrize("run", ["ended", "open", "ends while asking", "ends after the answer"])
def test_one_question_is_asked_for_a_budget_that_asks(run, answer, payments, peers):
    stays = {"ended": 0, "open": 600, "ends while asking": 10, "ends after the answer": 41}[run]
    local, paid, _ = desk(peers)
    with local as mesh:
        mesh.client.options(budget=ASKING).submit("plan", stays=stays)
        mesh.run(40)
        (question,) = mesh.client.questions()
        assert len(paid) == 2
        mesh.client.answer(question["id"], answer)
        mesh.run(40)
        assert (len(paid), mesh.client.questions()) == (payments, [])


@pytest.mark.parametrize("budget", [ONE_DOLLAR, ASKING])
def test_the_budget_outlasts_its_runs_record(budget):
    local, paid, _ = desk()
    with local as mesh:
        run = mesh.client.options(budget=budget).submit("plan", prefix="later")
        mesh.run(5)
        mesh.client.erase(run.id, chain=False)
        mesh.run(90)
        assert len(paid) == 2
        assert (len(failures(mesh)), len(mesh.client.questions())) == (
            (0, 1) if "ask" in budget else (2, 0)
        )
        for each in mesh.client.questions():
            mesh.client.answer(each["id"], "yes")


def test_an_attempt_that_is_stopped_before_its_first_write_starts_only_free_work():
    local, paid, seen = desk()
    with local as mesh:
        run = mesh.client.options(budget=ONE_DOLLAR).submit("cleans_up")
        mesh.run(2)
        run.cancel()
        mesh.run(20)
        assert (paid, seen) == ([], ["stopped"])
        (message,) = [it["error"]["message"] for it in failures(mesh) if it["task"] != run.id]
        assert f"the stopped task {run.id}" in message


def test_a_reaction_to_a_delete_cleans_up_under_a_spent_budget():
    local, _, seen = desk(1)
    with local as mesh:
        mesh.client.board.put("status/1", "open")
        mesh.run(2)
        mesh.client.options(budget=ONE_DOLLAR).call("spends_all")
        mesh.run(5)
        assert seen == ["open", None]


def test_reactions_to_deletes_stay_within_the_budget_and_its_allowance():
    local, paid, _ = desk(1)
    with local as mesh:
        mesh.client.board.put_many({f"files/{number}": 1 for number in range(7)})
        mesh.run(2)
        run = mesh.client.options(budget=ONE_DOLLAR).submit("deletes")
        mesh.run(20)
        assert (len(paid), mesh.client.task(run.id)["spent"]["usd"]) == (5, 2)


@pytest.mark.parametrize("last", [1, 9], ids=["by time", "by size"])
def test_a_batch_of_several_runs_draws_from_none_of_their_budgets(last):
    local, paid, _ = desk(1)
    with local as mesh:
        runs = []
        for items in (1, last):
            runs.append(mesh.client.options(budget={"usd": 0.1}).submit("add", items=items))
            mesh.run(1)
        mesh.run(20)
        assert paid == [1 + last]
        runs.append(mesh.client.options(budget=ONE_DOLLAR).submit("add", items=last))
        mesh.run(20)
        assert [mesh.client.task(it.id)["spent"]["usd"] for it in runs] == [0, 0, 0.4]


def test_a_long_loop_stays_within_the_budget_of_its_first_run():
    agent, seen = Agent("loop"), []

    @agent.on("count/", hops=None, budget={"usd": 20})
    async def again(ctx: Context, key: str, value: int) -> None:
        seen.append(value)
        await ctx.step(lambda: ctx.spend(usd=1))
        await ctx.sleep(1)
        await ctx.board.put(key, value + 1)

    with LocalMesh(agents=agent, peers=1, dead_letters="again") as mesh:
        mesh.client.board.put("count/a", 0)
        mesh.run(60)
        assert set(seen) == set(range(20))
        assert [it["error"]["kind"] for it in failures(mesh)] == ["BudgetExceeded"]


def splitter(seen, **terms):
    """Return an agent with a chain of 31 tasks for each way in which a chain can grow."""
    agent = Agent("splitter")

    @agent.on("writes/", **terms)
    async def by_writes(ctx: Context, key: str) -> None:
        seen.add(ctx.task)
        if len(key) < len("writes/") + 5:
            await ctx.board.put_many({f"{key}a": 1, f"{key}b": 1})

    @agent.subscribe("events", name="by_events")
    async def by_events(ctx: Context, depth: int) -> None:
        seen.add(ctx.task)
        for _ in range(2 * (depth < 4)):
            await ctx.publish("events", {"depth": depth + 1})

    @agent.skill
    async def child(ctx: Context, number: int) -> str:
        seen.add(ctx.task)
        return "yes"

    @agent.actor("clerk", key="number").handler
    async def turn(ctx: Context, number: str) -> None:
        seen.add(ctx.task)

    @agent.on("calls/")
    async def by_calls(ctx: Context, value: str) -> None:
        seen.add(ctx.task)
        for number in range(30):
            if value == "voters":
                await ctx.decide(child, {"number": number})
            else:
                await (
                    ctx.call(turn, number=str(number))
                    if value == "turns"
                    else ctx.call(child, number=number)
                )

    return agent


STARTS = {
    "writes": lambda client: client.board.put("writes/a", 1),
    "events": lambda client: client.publish("events", {"depth": 0}),
    "post": lambda client: client.board.post({"writes/a": 1}),
    **{
        way: lambda client, way=way: client.board.put("calls/a", way)
        for way in ("children", "turns", "voters")
    },
}
LOWERED = CoreSettings(tasks=TaskParameters(chain_tasks=20))


@pytest.mark.parametrize("way", STARTS)
def test_every_chain_asks_at_its_limit_on_tasks_and_names_the_fix(way, monkeypatch):
    monkeypatch.setattr(head_starts, "HEAD_START", 4)
    seen = set()
    with LocalMesh(agents=splitter(seen), peers=1, settings=LOWERED) as mesh:
        STARTS[way](mesh.client)
        mesh.run(8)
        (question,) = mesh.client.questions()
        assert len(seen) == 20
        assert all(fix in question["question"] for fix in ("max_tasks=", "chain_budget="))
        mesh.client.answer(question["id"], "yes")
        mesh.run(30)
        assert len(seen) == 31


def test_the_limit_needs_no_setting_and_a_small_chain_gets_no_budget(monkeypatch):
    monkeypatch.setattr("protocols.tasks.lifecycle.submission.CHAIN_TASKS", 20)
    monkeypatch.setattr(head_starts, "HEAD_START", 4)
    seen = set()
    with LocalMesh(agents=splitter(seen), peers=1) as mesh:
        STARTS["writes"](mesh.client)
        mesh.run(8)
        assert (len(seen), sum(mesh.client.task(it)["budget"] is None for it in seen)) == (20, 5)
        mesh.client.answer(mesh.client.questions()[0]["id"], "yes")


def test_a_chains_budget_of_calls_takes_the_place_of_the_limit():
    seen = set()
    agent = splitter(seen, chain_budget={"calls": 40})
    with LocalMesh(agents=agent, peers=1, settings=LOWERED) as mesh:
        STARTS["writes"](mesh.client)
        mesh.run(8)
        assert (len(seen), mesh.client.questions()) == (31, [])
