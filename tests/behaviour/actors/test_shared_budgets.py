"""The voters and posted chains of an actor's turn draw from the budget of its caller's run."""

from contextlib import suppress

import pytest

from mesh import Agent, BudgetExceeded, Context, MeshError
from mesh.testing import LocalMesh

WAYS = ["post", "vote", "nested post", "nested vote"]


@pytest.fixture
def world():
    """Yield a mesh, and the dollars that its handlers have spent."""
    agent, paid = Agent("desks"), []

    async def pay(ctx: Context, usd: int, most: int = 0) -> None:
        with suppress(BudgetExceeded):
            async with ctx.reserve(usd=most or usd):
                ctx.spend(usd=usd)
                paid.append(usd)

    @agent.on("work/")
    @agent.skill
    async def work(ctx: Context) -> bool:
        await pay(ctx, 2)
        await ctx.sleep(1)  # A vote waits for all three to have tried.
        return True

    @agent.actor("desk", key="name").handler
    async def serve(ctx: Context, name: str, way: str, most: int = 1) -> None:
        if way.startswith("nested"):
            await ctx.call(serve, name="inner", way=way.removeprefix("nested "), most=most)
            return
        await ctx.step(pay, ctx, 1, most)
        await ctx.sleep(10)
        if way == "post":
            await (await ctx.board.post({f"work/{n}": n for n in range(3)})).wait()
        else:
            with suppress(MeshError):
                await ctx.decide(work)
        await ctx.sleep(5)
        await ctx.step(pay, ctx, 1)

    @agent.workflow
    async def run(ctx: Context, way: str, beside: int = 0, most: int = 1) -> None:
        turn = await ctx.submit(serve, name="ada", way=way, most=most)
        await ctx.sleep(5)
        if beside:
            await ctx.step(pay, ctx, beside)
        await turn
        await ctx.step(pay, ctx, 2)

    with LocalMesh(agents=agent, peers=3, seed=1) as mesh:
        yield mesh, paid


@pytest.mark.parametrize("way", WAYS)
def test_a_turn_cannot_spend_what_another_branch_has_spent_meanwhile(world, way):
    mesh, paid = world
    run = mesh.client.options(budget={"usd": 10.5}).submit("run", way=way, beside=6)
    run.result(timeout=120)
    assert paid == [1, 6, 2, 1]
    assert mesh.client.task(run.id)["spent"]["usd"] == 10


@pytest.mark.parametrize("most", [1, 9])
@pytest.mark.parametrize("way", WAYS)
def test_the_whole_budget_can_be_used_because_nothing_counts_twice(world, way, most):
    mesh, paid = world
    run = mesh.client.options(budget={"usd": 10.5}).submit("run", way=way, most=most)
    run.result(timeout=120)
    assert paid == [1, 2, 2, 2, 1, 2]
    assert mesh.client.task(run.id)["spent"]["usd"] == 10


def test_the_reservations_of_a_turns_voters_count_once_if_their_usage_is_estimated():
    agent = Agent("desks")

    @agent.skill
    async def guess(ctx: Context) -> bool:
        async with (request := ctx.reserve(tokens=30)):
            request.settle((10, 0, 0, 0), is_estimate=True)
        await ctx.sleep(1)
        return True

    @agent.actor("desk", key="name").handler
    async def serve(ctx: Context, name: str) -> None:
        await ctx.decide(guess)
        await ctx.sleep(5)

    @agent.skill
    async def run(ctx: Context, tokens: int) -> bool:
        await ctx.call(serve, name="ada")
        with suppress(BudgetExceeded):
            async with ctx.reserve(tokens=tokens):
                ctx.spend(tokens=0)
                return True
        return False

    with LocalMesh(agents=agent, peers=3, seed=1) as mesh:
        for tokens in (10, 11):
            task = mesh.client.options(budget={"tokens": 100}).submit("run", tokens=tokens)
            assert task.result() is (tokens == 10)
            assert mesh.client.task(task.id)["spent"]["tokens"] == 30


@pytest.mark.parametrize("moment", [10.05, 10.3, 13])
def test_the_limit_holds_across_a_restart_of_all_peers(world, moment):
    mesh, paid = world
    run = mesh.client.options(budget={"usd": 10.5}).submit("run", way="post", beside=6)
    mesh.run(moment)
    for peer in mesh.peers:
        mesh.kill(peer)
    for peer in mesh.peers:
        mesh.restart(peer)
    mesh.run_until(lambda: mesh.client.task(run.id)["state"] in ("done", "failed"), timeout=3000)
    assert paid[:2] == [1, 6]
    assert sum(paid) <= 10
