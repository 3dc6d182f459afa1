"""A workflow whose steps have other places from mesh version 9 on."""

import asyncio
from pathlib import Path

from mesh import Agent, Context

agent = Agent("shop")


def write(log: str, line: str) -> None:
    with Path(log).open("a") as file:
        print(line, file=file)


@agent.workflow
async def order(ctx: Context, log: str) -> str:
    await asyncio.create_task(ctx.step(write, log, "charged"))
    ctx.compensate(write, log, "refunded")
    return await ctx.options(name="ship").ask(f"Ship {ctx.task}?")
