"""The traceback of a run leads to the user's line that raised, wherever that ran."""

import json

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.testing import LocalMesh

agent = Agent("shop")


def look_up(order: int) -> str:
    return {}[order]


@agent.workflow
async def in_a_step(ctx: Context) -> str:
    return await ctx.step(look_up, 7)


@agent.workflow
async def in_a_child(ctx: Context) -> str:
    return await ctx.call("in_a_step")


@agent.workflow
async def behind_another_error(ctx: Context) -> str:
    try:
        return await ctx.step(look_up, 7)
    except Exception as error:
        await ctx.sleep(3600)
        raise ValueError("no refund") from error


@agent.skill
def in_a_library() -> str:
    return json.dumps([[[[[[[[object()]]]]]]]], indent=1)


@pytest.mark.parametrize(
    ("skill", "line"),
    [
        ("in_a_step", "return {}[order]"),
        ("in_a_child", "return {}[order]"),
        ("behind_another_error", "return {}[order]"),
        ("in_a_library", "return json.dumps("),
    ],
)
def test_a_traceback_has_the_line_that_raised(skill, line):
    with LocalMesh(peers=1, agents=agent) as mesh, pytest.raises(TaskFailed) as failure:
        mesh.client.call(skill)
    assert line in failure.value.message
