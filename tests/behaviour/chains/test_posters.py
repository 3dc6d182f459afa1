"""What the end of a task does to the chain that it has posted, and a chain's one question."""

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh
from protocols.tasks.chains.waits import ChainWaits
from tests.behaviour.chains.swarm import chain_rows
from tests.support.local_mesh.token_mesh import TokenMesh

agent = Agent("posters")


@agent.on("parts/")
async def part(ctx: Context, value: int) -> None:
    await ctx.sleep(value)


def nothing() -> None:
    pass


async def post(ctx: Context, name: str, how: str) -> str:
    if how == "undo":
        ctx.compensate(nothing)
    if how == "look up":
        chain = ctx.board.chain(await ctx.board.get(f"chains/{name}"))
    else:
        parts = {f"parts/{name}/{n}": 0 if how == "at rest" else 30 for n in range(3)}
        chain = await ctx.board.post(parts, key=name if how == "key" else None)
        await ctx.board.put(f"chains/{name}", chain.id)
    if how == "return":
        return ""
    if how == "fail" and not await ctx.options(fresh=True).call(is_repaired, name=name):
        raise ValueError("it is broken")
    if how == "time out":
        await chain.wait(timeout=1)
    if how in ("time out", "no wait", "at rest"):
        await ctx.sleep(600)
    return (await chain.wait()).state


@agent.skill
async def is_repaired(ctx: Context, name: str) -> bool:
    return bool(await ctx.board.get(f"repaired/{name}"))


@agent.workflow(strict=True, retries=1)
async def workflow(ctx: Context, name: str, how: str) -> str:
    return await post(ctx, name, how)


@agent.skill
async def plain(ctx: Context, name: str, how: str) -> str:
    return await post(ctx, name, how)


@agent.workflow(retries=1)
async def parent(ctx: Context, name: str, how: str) -> str:
    child = await ctx.submit(workflow, name=name, how="wait")
    await ctx.sleep(2)
    if how == "fail" and not await ctx.options(fresh=True).call(is_repaired, name=name):
        raise ValueError("it is broken")
    return await child.result()


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(agents=agent, seed=1, dead_letters=["workflow", "parent", "part"]) as started:
        yield started


def chain_of(mesh, name):
    return mesh.client.chain(mesh.client.board.get(f"chains/{name}"))


@pytest.mark.parametrize(
    ("skill", "how", "state"),
    [
        ("workflow", "wait", "cancelled"),
        ("workflow", "undo", "cancelled"),
        ("workflow", "no wait", "cancelled"),
        ("plain", "wait", "cancelled"),
        ("parent", "wait", "cancelled"),
        ("workflow", "time out", "done"),
        ("workflow", "look up", "done"),
        ("workflow", "key", "done"),
        ("workflow", "at rest", "done"),
    ],
)
def test_a_cancelled_task_takes_only_its_own_chain_with_it(mesh, skill, how, state):
    name, board = f"{skill}-{how}".replace(" ", "-"), mesh.client.board
    if how == "look up":
        board.put(f"chains/{name}", board.post({f"parts/{name}": 30}).id)
    handle = mesh.client.submit(skill, name=name, how=how)
    mesh.run(3)
    handle.cancel()
    assert chain_of(mesh, name).wait().state == state


def test_a_task_that_expires_cancels_its_chain_and_one_that_returns_does_not(mesh):
    mesh.client.options(deadline=3).submit("workflow", name="late", how="wait")
    mesh.client.call("workflow", name="early", how="return")
    mesh.run(2)
    assert [chain_of(mesh, it).wait().state for it in ("late", "early")] == ["cancelled", "done"]


@pytest.mark.parametrize("skill", ["workflow", "parent"])
def test_a_dead_letter_leaves_the_chain_to_its_redrive(mesh, skill):
    name = f"dead-{skill}"
    handle = mesh.client.submit(skill, name=name, how="fail")
    mesh.run(15)
    assert chain_of(mesh, name).status().state == "running"
    mesh.client.board.put(f"repaired/{name}", True)
    mesh.client.redrive(handle.id)
    assert mesh.client.handle(handle.id).result() == "done"


def test_the_next_leader_cancels_the_chain_of_a_cancelled_task(monkeypatch):
    with TokenMesh(agents=agent) as mesh:
        handle = mesh.client.submit("workflow", name="a", how="wait")
        mesh.run(3)
        chain, leaders = chain_of(mesh, "a").id, []
        with monkeypatch.context() as patch:
            patch.setattr(ChainWaits, "_cancel_orphan", lambda *told: leaders.append(told))
            handle.cancel()
        assert leaders
        for name in mesh.peers:
            mesh.kill(name)
            mesh.run(2)
            mesh.restart(name)
            mesh.run(2)
        assert mesh.client.chain(chain).wait().state == "cancelled"
        mesh.run(10)
        assert f"C/s{chain}".encode() not in chain_rows(mesh)


@pytest.mark.parametrize(("answer", "failed"), [("no", 6), ("yes", 0)])
def test_a_chain_asks_once_at_its_limit_and_the_answer_holds_for_all_tasks(mesh, answer, failed):
    chain = mesh.client.board.post({f"parts/{answer}/{n}": 0 for n in range(14)}, max_tasks=8)
    mesh.run(70)
    (question,) = mesh.questions()
    mesh.answer(question["id"], answer)
    report = chain.wait(timeout=30)
    assert (report.is_at_rest, len(report.failed), mesh.questions()) == (True, failed, [])
