"""An agent that shows when a request is lost or repeated."""

import asyncio
from collections.abc import AsyncIterator

from mesh import Agent, Context

agent = Agent("bank")
ledger = agent.actor("ledger", key="account")


@ledger.handler
async def book(ctx: Context, account: str, entry: int) -> int:
    """Appends an entry, also one that is there already, and returns how many there are."""
    return await ctx.memory.append("entries", entry)


@ledger.query
async def entries(ctx: Context, account: str) -> list[int]:
    return await ctx.memory.tail("entries", await ctx.memory.length("entries"))


async def numbers(start: int, end: int) -> AsyncIterator[int]:
    for number in range(start, end):
        yield number
        await asyncio.sleep(0.02)


@agent.workflow
async def count(ctx: Context, end: int, pauses: bool) -> AsyncIterator[int]:
    """Yields the numbers below `end`. If it pauses, it waits for a message half way."""
    async for number in ctx.stream_step(numbers, 0, end // 2):
        yield number
    if pauses:
        await ctx.receive("go")
    async for number in ctx.stream_step(numbers, end // 2, end):
        yield number
