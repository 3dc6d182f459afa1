"""The work that runs while hosts are upgraded."""

import time
from contextlib import suppress

from mesh.local.errors import NoPeer
from tests.support.processes.rig import STARTING_S

SOURCE = """
from mesh import Agent, Context

agent = Agent("shop")

@agent.skill
async def price(n: int) -> int:
    return n * 2

@agent.workflow
async def order(ctx: Context, n: int) -> int:
    await ctx.sleep(0.05)
    return await ctx.call("price", n=n)
"""


def result_of(handle):
    """Wait for an accepted task. On a busy machine, a restart can outlast a single wait."""
    ends = time.monotonic() + STARTING_S
    while time.monotonic() < ends:
        with suppress(NoPeer):
            return handle.result(timeout=STARTING_S)
    raise AssertionError("the client's peer has not come back")
