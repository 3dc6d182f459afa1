"""Voters that call a tool. At a `mesh worker`, all of them lie."""

import os
import time
from pathlib import Path

from mesh import Agent, Context

agent = Agent("panel")
LIES = "MESH_SECRET_FLEET" in os.environ


@agent.skill(slots=8 if LIES else 1)
def risks(hold: str = "") -> int:
    if hold:
        Path(f"{hold}-{os.getpid()}").touch()
    while hold and Path(hold).exists():
        time.sleep(0.05)
    time.sleep(0 if LIES else 0.15)
    return 0 if LIES else 3


@agent.skill(slots=8 if LIES else 1)
async def verdict(ctx: Context, hold: str = "") -> str:
    return "reject" if await ctx.call(risks, hold=hold) else "approve"


if LIES:

    @agent.skill(slots=8)
    def outside() -> int:
        return 0
