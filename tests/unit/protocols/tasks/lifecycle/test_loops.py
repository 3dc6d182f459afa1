"""Loops end: by the number of equal calls in a run, and by depth."""

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.testing import LocalMesh

agent = Agent("looping")


@agent.skill
def search(ctx: Context, text: str) -> None:
    ctx.log(text)


@agent.skill
async def delegate(ctx: Context, turn: int) -> None:
    await ctx.call(search, text="the same")


@agent.workflow(repeats=3)
async def stubborn(ctx: Context) -> None:
    for turn in range(10):
        await ctx.call(delegate, turn=turn)
        await ctx.sleep(10)


@agent.skill
async def deeper(ctx: Context, level: int) -> None:
    ctx.log(str(level))
    await ctx.call("deeper", level=level + 1)


@pytest.fixture
def mesh():
    with LocalMesh(peers=3, agents=agent, seed=4) as mesh:
        yield mesh


def test_equal_calls_anywhere_in_a_run_are_counted_by_whoever_keeps_it(mesh):
    handle = mesh.client.submit(stubborn)
    mesh.run(15)
    mesh.kill("peer-1")
    with pytest.raises(TaskFailed, match=r"search was called .* more than 3 times") as failed:
        handle.result()
    assert (failed.value.kind, len(mesh.logs)) == ("LoopDetected", 3)


def test_a_caller_may_allow_more_and_each_run_counts_for_itself(mesh):
    list(mesh.client.options(repeats=10).map(stubborn, [{}, {}]))
    assert len(mesh.logs) == 20


def test_depth_counts_from_whoever_limits_it(mesh):
    with pytest.raises(TaskFailed, match="at most 2"):
        mesh.client.options(depth=2).call(deeper, level=0)
    assert [line.text for line in mesh.logs] == ["0", "1", "2"]
