"""Chains, and the budgets that they share, while real peers are killed."""

import pytest

from tests.support.processes.rig import PATIENCE_S, local_mesh, until

SOURCE = """
from contextlib import suppress
from pathlib import Path

from mesh import Agent, BudgetExceeded, Context

agent = Agent("desks")

def note(name: str, line: object) -> None:
    with Path(__file__).with_name(name).open("a") as file:
        print(line, file=file)

async def pay(ctx: Context, usd: int) -> None:
    with suppress(BudgetExceeded):
        async with ctx.reserve(usd=usd):
            ctx.spend(usd=usd)
            note("paid", usd)

@agent.on("work/")
async def work(ctx: Context, key: str) -> None:
    await ctx.ask(f"May I pay for {key}?")
    await ctx.step(pay, ctx, 2)

@agent.actor("desk", key="name").handler
async def serve(ctx: Context, name: str) -> None:
    await (await ctx.board.post({f"work/{n}": n for n in range(3)})).wait()

@agent.workflow
async def run(ctx: Context) -> None:
    turn = await ctx.submit(serve, name="ada")
    await ctx.receive("go")
    await ctx.step(pay, ctx, 7)
    await turn

@agent.on("held/")
async def hold(ctx: Context, key: str) -> None:
    ctx.compensate(note, "undone", key)
    await ctx.ask(f"May I go on with {key}?")
"""

pytestmark = pytest.mark.slow


@pytest.fixture
def mesh(tmp_path):
    (tmp_path / "desks.py").write_text(SOURCE)
    with local_mesh(tmp_path, 3, [str(tmp_path / "desks.py")]) as mesh:
        yield mesh


def noted(file):
    return file.read_text().split() if file.exists() else []


def test_a_turns_chain_keeps_to_its_callers_budget(mesh, tmp_path):
    with mesh.client("peer-1") as client:
        run = client.options(budget={"usd": 10}).submit("run")
        until(lambda: len(client.questions()) == 3, "the chain")
        questions = client.questions()
        client.send(run.id, "go")
        until(lambda: client.task(run.id)["spent"]["usd"] == 7, "the other branch")
        mesh.kill("peer-3")
        for question in questions:
            client.answer(question["id"], "yes")
        run.result(3 * PATIENCE_S)
    assert noted(tmp_path / "paid") == ["7", "2"]


def test_a_cancellation_completes_without_the_peer_that_began_it(mesh, tmp_path):
    with mesh.client("peer-3") as client:
        keys = {f"held/{n}" for n in range(6)}
        chain = client.board.post(dict.fromkeys(keys, 1))
        until(lambda: len(client.questions()) == 6, "the chain")
        until(lambda: (it := chain.cancel(0)).is_cancelling or it.is_at_rest, "the cancellation")
        mesh.kill("peer-3")
    until(lambda: set(noted(tmp_path / "undone")) == keys, "the undo steps", 3 * PATIENCE_S)
