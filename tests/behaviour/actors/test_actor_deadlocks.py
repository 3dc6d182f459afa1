"""A deadlock also ends if the turn that waits does not know who waits for it."""

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.testing import LocalMesh

agent = Agent("deadlocks")
desk = agent.actor("desk", key="user")


@desk.handler
async def greet(ctx: Context, user: str) -> None:
    pass


@desk.handler(retries=0)
async def join(ctx: Context, user: str, other: str) -> None:
    await ctx.sleep(2)
    await ctx.options(key="once").call("greet", user=other)


@desk.handler(retries=0)
async def delegate(ctx: Context, user: str) -> None:
    await ctx.call("come_back", user=user)


@agent.workflow(retries=0)
async def come_back(ctx: Context, user: str) -> None:
    await (await ctx.submit("greet", user=user))


def test_two_holders_that_join_the_keyed_calls_of_clients_do_not_hang():
    with LocalMesh(agents=agent) as mesh:
        runs = [mesh.client.submit("join", user=user, other=other) for user, other in ("ab", "ba")]
        for user in "ab":
            mesh.client.options(key="once").submit("greet", user=user)
        assert any("deadlock" in str(end.error) for end in [run.outcome() for run in runs])


def test_a_workflow_below_a_holder_that_awaits_a_one_way_call_does_not_hang():
    with LocalMesh(agents=agent) as mesh, pytest.raises(TaskFailed, match="deadlock"):
        mesh.client.call("delegate", user="a")
