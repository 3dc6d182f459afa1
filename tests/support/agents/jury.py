"""Honest voters, whose tool takes two seconds and fails one time in ten."""

import asyncio
import random

from mesh import Agent, Context

agent = Agent("jury")


@agent.skill(retries=10, slots=8)
async def look_up(claim: int) -> str:
    await asyncio.sleep(2)
    if random.random() < 0.1:
        raise ConnectionError("the registry is busy")
    return "yes"


@agent.skill
async def judge(ctx: Context, claim: int) -> str:
    return await ctx.call(look_up, claim=claim)
