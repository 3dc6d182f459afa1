"""A test demands latency targets of a whole run."""

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh

agent = Agent("desk")


@agent.skill(target=2)
async def find(ctx: Context, seconds: float) -> None:
    await ctx.sleep(seconds)


@agent.skill
async def relay(ctx: Context, seconds: float) -> None:
    if seconds:
        await ctx.call("find", seconds=seconds)


@agent.workflow(target=30)
async def reply(ctx: Context, seconds: float, rest: float = 0) -> None:
    await ctx.call("relay", seconds=seconds)
    await ctx.sleep(rest)


def test_a_late_task_fails_its_own_run_however_deep_it_is():
    with LocalMesh(agents=agent) as mesh:
        with pytest.raises(AssertionError, match=r"1 of 2 .*\n  find@1 took 3\.\d+ s.* is 2 s"):
            mesh.assert_targets(mesh.client.submit("reply", seconds=3))
        mesh.assert_targets(mesh.client.submit("reply", seconds=1))
        with pytest.raises(AssertionError, match="1 of 4 tasks"):
            mesh.assert_targets()


def test_a_delay_does_not_count_and_a_queue_does():
    with LocalMesh(peers=1, agents=agent) as mesh:
        mesh.assert_targets(mesh.client.options(delay=10).submit("find", seconds=1.5))
        first, second = (mesh.client.submit("find", seconds=1.5) for _ in range(2))
        mesh.assert_targets(first)
        with pytest.raises(AssertionError, match=second.id):
            mesh.assert_targets(second)


def test_the_time_before_a_takeover_counts():
    with LocalMesh(peers=4, agents=agent) as mesh:
        run = mesh.client.submit("reply", seconds=1, rest=35)
        mesh.run(25)
        mesh.kill("peer-1")
        with pytest.raises(AssertionError, match=r"1 of 2 .*\n  reply@1"):
            mesh.assert_targets(run)


def test_a_run_without_any_target_does_not_pass():
    with LocalMesh(agents=agent) as mesh, pytest.raises(AssertionError, match="target=SECONDS"):
        mesh.assert_targets(mesh.client.submit("relay", seconds=0))
