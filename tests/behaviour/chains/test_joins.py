"""Who pays for the parts that a handler posts, and whether their report is the whole result."""

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh

agent = Agent("joins")


async def pay(ctx: Context) -> None:
    async with ctx.reserve(usd=1):
        ctx.spend(usd=1)


@agent.on("parts/", concurrency=1)
async def part(ctx: Context) -> None:
    await ctx.sleep(1)
    await ctx.step(pay, ctx)


@agent.workflow
async def join(ctx: Context, parts: int) -> list:
    chain = await ctx.board.post({f"parts/{n}": n for n in range(parts)})
    report = await chain.wait()
    return [report.spent["usd"], [each.kind for each in report.failed]]


@pytest.fixture
def mesh():
    with LocalMesh(agents=agent, peers=1, dead_letters=["part"]) as started:
        yield started


@pytest.mark.parametrize("principal", [None, "acme"])
def test_the_parts_draw_from_the_budget_of_the_run_that_posts_them(mesh, principal):
    client = mesh.client.options(principal=principal, budget={"usd": 2})
    assert client.call("join", parts=3) == [2, ["BudgetExceeded"]]
    if principal:
        assert mesh.client.budget(principal)["spent"]["usd"] == 2


def test_a_chain_whose_entry_was_deleted_before_its_turn_is_not_complete(mesh):
    board = mesh.client.board
    assert board.post({"parts/0": 0}).wait().is_complete
    mesh.client.pause(reaction="part")
    chain = board.post({"parts/1": 1})
    assert not chain.status().is_complete
    board.delete("parts/1")
    report = chain.wait()
    assert (report.state, report.is_complete) == ("done", False)
