"""Workflows that mark when they wait in a coroutine or a thread, until a file opens their gate."""

import asyncio
import os
import time
from pathlib import Path

from mesh import Agent, Bid, Context

agent = Agent("crowds")


def mark(path: str) -> None:
    with Path(path).open("a") as file:
        file.write(f"{os.getpid()}\n")


def is_open(path: str) -> bool:
    return Path(f"{path}.open").exists()


async def model(folder: str) -> None:
    mark(f"{folder}/model")
    while not is_open(f"{folder}/model"):  # noqa: ASYNC110
        await asyncio.sleep(0.2)


async def look_up() -> None:
    await asyncio.get_running_loop().getaddrinfo("127.0.0.1", 80)


def tool(folder: str) -> None:
    mark(f"{folder}/tool")
    while not is_open(f"{folder}/tool"):
        time.sleep(0.2)


async def tool_in_executor(folder: str) -> None:
    await asyncio.to_thread(tool, folder)


@agent.workflow
async def usual(ctx: Context, folder: str, in_executor: bool = False) -> None:
    await ctx.step(model, folder)
    await ctx.step(look_up)
    mark(f"{folder}/between")
    await ctx.step(tool_in_executor if in_executor else tool, folder)


@agent.workflow(slots=60)
async def stated(ctx: Context, folder: str) -> None:
    from mesh.agent.jobs import step_threads

    step_threads.LONG_S = 3600  # Otherwise, slow steps make room for others in the end.
    await ctx.step(tool, folder)


@agent.workflow
async def quoted(ctx: Context, folder: str) -> None:
    await ctx.step(model, folder)


@agent.quote("quoted")
def quote() -> Bid:
    return Bid(cost=0.1)
