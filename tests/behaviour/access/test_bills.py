"""Every bill equals what the handlers have paid, and a budget limits only what it should."""

import asyncio
from contextlib import suppress

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.testing import LocalMesh

agent, paid = Agent("service"), []
talks = agent.actor("talk", key="user")


@agent.skill(slots=64)
async def ask(ctx: Context, usd: float = 1, seconds: float = 0) -> str:
    async with ctx.reserve(usd=usd):
        paid.append(usd)
        await ctx.sleep(seconds)
        ctx.spend(usd=usd)
    return "yes"


@agent.skill
def free() -> str:
    return "yes"


@talks.handler
async def chat(ctx: Context, user: str, skill: str = "ask") -> str:
    return await ctx.call(skill)


@agent.workflow
async def poll(ctx: Context, skill: str = "ask", seconds: float = 0) -> None:
    await ctx.decide(skill, {"seconds": seconds} if seconds else {})


@agent.workflow
async def everything(ctx: Context) -> None:
    await ctx.call(ask)
    await ctx.call(chat, user="u")
    await ctx.options(key=f"poll/{ctx.task}").call(poll)
    await ctx.call(poll, seconds=1)
    await ctx.board.put("docs/1", 1)


@agent.on("docs/")
async def digest(ctx: Context) -> None:
    with suppress(TaskFailed):
        await ctx.call(ask, seconds=1)


@agent.on("jobs/")
async def job(ctx: Context, value: str) -> None:
    await ctx.call(value)


@pytest.fixture
def mesh():
    paid.clear()
    with LocalMesh(peers=4, agents=agent) as started:
        yield started


def as_ada(mesh, name="ada", **grant):
    return mesh.connect(token=mesh.client.tokens.create(name, principal="ada", **grant).token)


def bill(mesh, **how):
    return mesh.client.budget("ada", **how)["spent"]["usd"]


@pytest.mark.parametrize("budget", [None, {"usd": 100}])
@pytest.mark.parametrize("has_token", [False, True])
def test_the_run_the_owner_and_the_lines_agree_with_the_provider(mesh, has_token, budget):
    named = mesh.client.options(principal="ada", budget=budget)
    ada = as_ada(mesh, budget=budget) if has_token else named
    run = ada.submit("everything")
    run.result()
    assert mesh.client.task(run.id)["spent"]["usd"] == 10
    ada.call("ask")  # This one begins in a local store.
    mesh.run(5)
    lines = [task["ledger"] for task in mesh.client.tasks(limit=100)]
    assert sum(it["usd"] for it in lines if it["owner"] == "ada") == bill(mesh) == sum(paid) == 12
    counted = 0 if budget is None else 12 if has_token else 11
    assert mesh.client.budget("ada")["counted"]["usd"] == counted


def test_a_bill_outlives_its_runs_and_only_a_reset_lowers_it(mesh):
    ada = as_ada(mesh)
    run = ada.submit("ask", usd=3)
    run.result()
    mesh.client.erase(run.id)
    assert (bill(mesh, reset=True), bill(mesh)) == (3, 0)
    ada.submit("ask").result()
    assert (bill(mesh, reset=True), bill(mesh)) == (1, 0)


def test_a_chain_without_a_budget_has_its_whole_bill_and_no_register(mesh):
    chain = mesh.client.board.post({"jobs/1": "everything"})
    assert chain.wait().spent["usd"] == sum(paid) == 11
    assert mesh.client.board.strong.get(f"mesh/budgets/mesh.chain/{chain.id}") is None
    assert mesh.client.budget(f"mesh.chain/{chain.id}")["spent"]["usd"] == 11


def test_voters_are_billed_once_when_the_leader_of_their_run_is_back(mesh):
    run = as_ada(mesh).submit("poll", seconds=2)
    mesh.run_until(lambda: len(paid) == 4)
    mesh.run(1)
    mesh.pause(mesh.client.task(run.id)["custodian"], 3)
    run.result()
    mesh.run(20)
    assert mesh.client.task(run.id)["spent"]["usd"] == bill(mesh) == sum(paid)


@agent.workflow
async def at_once(ctx: Context, way: str) -> None:
    if way == "vote":
        other = ctx.decide(ask, {"seconds": 2})
    else:
        key = "key" if way == "keyed post" else None
        other = (await ctx.board.post({f"docs/{n}": n for n in range(4)}, key=key)).wait()

    async def own() -> None:
        await ctx.sleep(0.5)
        await asyncio.gather(*[ctx.call(ask) for _ in range(5)], return_exceptions=True)

    await asyncio.gather(other, own())


@pytest.mark.parametrize("way", ["vote", "post", "keyed post"])
def test_a_budget_holds_for_a_run_together_with_its_voters_and_posts(mesh, way):
    run = mesh.client.options(budget={"usd": 5}).submit(at_once, way=way)
    run.result()
    mesh.run(2)
    assert mesh.client.task(run.id)["spent"]["usd"] == sum(paid) == 5


@agent.workflow
async def release(ctx: Context) -> str:
    await ctx.decide(free, {})
    await ctx.call(free)
    return (await ctx.decide(free, {})).outcome


def test_voters_are_not_among_the_calls_of_a_run_but_among_the_tasks_of_a_chain(mesh):
    assert mesh.client.options(budget={"calls": 2}).call(release) == "yes"
    chain = mesh.client.board.post({"jobs/1": "release"}, max_tasks=6)
    assert chain.wait(10).state == "running"
    assert "6 calls more" in mesh.questions()[0]["question"]
    chain.cancel()


@agent.workflow
async def order(ctx: Context, skill: str) -> str:
    await ctx.receive("approved")
    await ctx.call(skill)
    return await ctx.call(chat, user="u", skill=skill)


def test_a_spent_budget_stops_new_runs_and_spending_but_no_run_that_has_spent_nothing(mesh):
    ada = as_ada(mesh, budget={"usd": 2})
    runs = [ada.submit("order", skill=skill) for skill in ("free", "ask")]
    mesh.run(3)
    ada.call("ask", usd=2)
    mesh.run(1)
    for run in runs:
        mesh.client.send(run.id, "approved", True)
    assert runs[0].result() == "yes"
    for refused in (runs[1], ada.submit("free")):
        with pytest.raises(TaskFailed, match="is used up"):
            refused.result()


@agent.on("notes/", deletes=True)
async def index(ctx: Context, value: str | None) -> None:
    await ctx.board.put("index/1", [value, await ctx.call(ask)])


def test_a_reaction_to_a_delete_has_the_allowance_of_an_undo_step(mesh):
    board = as_ada(mesh, budget={"usd": 1}, board_write=["notes/"]).board
    board.put("notes/1", "private")
    mesh.run(3)
    board.delete("notes/1")
    mesh.run(3)
    assert (mesh.client.board.get("index/1"), bill(mesh)) == ([None, "yes"], 2)
