"""Undo steps run although a budget is spent, within an allowance that nothing else can use."""

from contextlib import suppress

import pytest

from mesh import Agent, Context, NoRetry
from protocols.tasks.bounds import UNDO_LEAST
from tests.support.local_mesh.agents import diary
from tests.support.local_mesh.tables import table_of_rules
from tests.support.local_mesh.workflow_rig import do, effects, ended, local_mesh, restart_all

agent = Agent("undoing")
desk = agent.actor("desk", key="name")
ALLOWANCE = UNDO_LEAST[0]


@agent.skill
async def act(ctx: Context, what: str, tokens: int = 0) -> None:
    async with ctx.reserve(tokens=tokens):
        await ctx.sleep(1)
        ctx.spend(tokens=tokens)
    do(what)


@agent.skill
async def overspend(ctx: Context) -> None:
    await ctx.spend(tokens=5 * ALLOWANCE)


@agent.workflow(strict=True)
async def nested(ctx: Context, what: str, tokens: int) -> None:
    await ctx.call("act", what=what, tokens=tokens)


@desk.handler
async def at_desk(ctx: Context, name: str, what: str, tokens: int) -> None:
    await ctx.call("act", what=what, tokens=tokens)


async def booking(ctx: Context, by: str, cost: int, then: str = "") -> None:
    async def release() -> None:
        async with ctx.reserve(tokens=cost):
            ctx.spend(tokens=cost)
        do("released")

    await ctx.call("act", what="reserved", tokens=10)
    if by == "function":
        ctx.compensate(release)
    else:
        actor = {"name": "a"} if by == "at_desk" else {}
        ctx.compensate(ctx.call, by, what="released", tokens=cost, **actor)
    if then == "wait":
        await ctx.receive("never")
    if then == "overspend":
        await ctx.call("overspend")
    if then == "fail":
        raise NoRetry("declined")
    await ctx.call("act", what="charged", tokens=10)


@agent.workflow(strict=True)
async def book(ctx: Context, by: str = "act", cost: int = 50, then: str = "") -> None:
    await booking(ctx, by, cost, then)


@desk.handler
async def book_at_desk(ctx: Context, name: str) -> None:
    await booking(ctx, "act", 50)


@agent.workflow(strict=True)
async def visits(ctx: Context) -> None:
    await ctx.call("book_at_desk", name="a")


@agent.workflow(strict=True)
async def goes_on_spending(ctx: Context) -> None:
    async def greedy() -> None:
        do("begun")
        await ctx.sleep(1)
        async with ctx.reserve(tokens=500):
            do("overspent")

    ctx.compensate(do, "released")
    await ctx.step(greedy)


@agent.workflow(strict=True)
async def runs_away(ctx: Context) -> None:
    async def endless() -> None:
        while True:
            with suppress(Exception):
                await ctx.spend(tokens=ALLOWANCE)
            await ctx.sleep(1)

    ctx.compensate(endless)
    raise NoRetry("declined")


@agent.workflow(strict=True)
async def undoes_slowly(ctx: Context) -> None:
    async def release() -> None:
        await ctx.sleep(60)
        do("released")

    ctx.compensate(release)
    raise NoRetry("declined")


@pytest.fixture
def mesh(peers):
    diary.clear()
    with local_mesh([agent], peers) as made:
        yield made


def run(mesh, skill="book", tokens=15, **inputs):
    return ended(mesh, mesh.client.options(budget={"tokens": tokens}).submit(skill, **inputs))


@pytest.mark.parametrize("by", ["act", "function", "nested", "at_desk"])
@pytest.mark.parametrize("principal", ["", "acme"])
def test_an_undo_step_runs_beyond_the_budget_and_is_charged(mesh, by, principal):
    caller = mesh.client.options(budget={"tokens": 15}, principal=principal)
    told = ended(mesh, caller.submit("book", by=by))
    assert (told["error"]["kind"], effects()) == ("BudgetExceeded", ["reserved", "released"])
    assert (told["spent"]["tokens"], told["undo_spent"]["tokens"]) == (60, 50)
    mesh.run(2)
    assert mesh.client.budget("acme")["spent"]["tokens"] == (60 if principal else 0)


@table_of_rules
@pytest.mark.parametrize(
    "limit",
    [
        {"budget": {"calls": 2}},
        {"budget": {"seconds": 1.5}},
        {"budget": {"tokens": 10, "ask": True}},
        {"depth": 1},
    ],
    ids=str,
)
def test_a_caller_cannot_block_an_undo_step_with_a_small_limit(mesh, limit):
    caller = mesh.connect(token=mesh.client.tokens.create("ada", skills="*").token)
    ended(mesh, caller.options(**limit).submit("book", by="nested", then="fail"))
    assert effects() == ["reserved", "released"]


def test_a_caller_cannot_block_an_undo_step_with_a_short_timeout(mesh):
    told = ended(mesh, mesh.client.options(timeout=1).submit("undoes_slowly"))
    assert (told["undo_left"], effects()) == (False, ["released"])


def test_an_overdraft_of_other_work_leaves_the_allowance_whole(mesh):
    run(mesh, then="overspend")
    assert effects() == ["reserved", "released"]


def test_a_turn_undoes_its_work_when_the_budget_of_its_caller_is_spent(mesh):
    assert run(mesh, "visits")["spent"]["tokens"] == 60
    assert effects() == ["reserved", "released"]


def test_the_allowance_ends_and_an_operator_can_raise_it(mesh):
    told = run(mesh, cost=ALLOWANCE + 6)
    assert "allowance for undo steps" in told["warnings"][0]
    assert (told["undo_left"], effects()) == (True, ["reserved"])
    mesh.client.redrive(told["task"], raise_budget=True)
    assert (ended(mesh, told["task"])["undo_left"], effects()) == (False, ["reserved", "released"])


def test_all_runs_of_a_token_share_one_allowance_through_a_failover(mesh):
    token = mesh.client.tokens.create("ada", budget={"tokens": 50}, skills="*").token
    caller = mesh.connect(token=token)
    runs = [caller.submit("book", cost=ALLOWANCE // 2, then="wait").id for _ in range(4)]
    mesh.run(20)
    for task in runs:
        mesh.client.cancel(task)
        ended(mesh, task)
        mesh.run(2)
        if task == runs[0]:
            restart_all(mesh)
    assert effects() == ["reserved"] * 4 + ["released"] * 2
    assert mesh.client.budget("ada")["spent"]["tokens"] == 40 + ALLOWANCE


def test_cancelling_gives_no_allowance_to_a_step_that_is_still_running(mesh):
    task = mesh.client.options(budget={"tokens": 15}).submit("goes_on_spending").id
    mesh.run_until(effects)
    mesh.client.cancel(task)
    ended(mesh, task)
    assert effects() == ["begun", "released"]


def test_an_undo_step_that_spends_without_end_is_stopped(mesh):
    told = run(mesh, "runs_away")
    assert (told["undo_spent"]["tokens"], told["undo_left"]) == (3 * ALLOWANCE, True)
