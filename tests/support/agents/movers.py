"""Handlers that note what they do in a folder, and wait there until a test lets them go on."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

from mesh import Agent, Bid, Context

agent = Agent("movers")


def note(folder: str, name: str) -> None:
    with Path(folder, name).open("a") as file:
        print(os.getpid(), file=file)


async def gate(folder: str, name: str) -> int:
    note(folder, name)
    while not Path(folder, "go").exists():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.05)
    return os.getpid()


@agent.skill
async def draw() -> str:
    return os.urandom(8).hex()


@agent.skill(slots=4)
async def hold(folder: str, name: str) -> int:
    return await gate(folder, name)


@agent.skill(slots=2)
async def advise(folder: str, name: str) -> int:
    return await gate(folder, name)


@agent.quote(advise, timeout=5)
async def quote() -> Bid:
    return Bid(cost=1)


@agent.skill
async def parent(ctx: Context, folder: str) -> list[int]:
    before = await ctx.call("draw")
    await ctx.call("hold", folder=folder, name="child")
    return [ctx.attempt, len({before, await ctx.call("draw")})]


@agent.skill
async def words(folder: str) -> AsyncIterator[str]:
    yield "before"
    await gate(folder, "words")
    yield "after"
    await gate(f"{folder}/later", "words")


@agent.workflow(retries=0)
async def pay(ctx: Context, folder: str) -> list[int]:
    once = ctx.options(repeatable=False)
    return [await once.step(gate, folder, name) for name in ("first", "second")]


@agent.skill
async def write(ctx: Context, folder: str) -> int:
    await ctx.board.put("movers/written", 1)
    await gate(folder, "writer")
    return await ctx.board.get("movers/written")
