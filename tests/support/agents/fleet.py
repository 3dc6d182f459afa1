"""Agents for `mesh worker`."""

import ctypes
import os
import time
from collections.abc import AsyncIterator
from pathlib import Path

from mesh import Agent, Context

agent = Agent("fleet")


@agent.skill
def where(ctx: Context) -> dict:
    return {"worker": os.getppid(), "pid": os.getpid(), "peer": ctx.peer, "labels": ctx.labels}


@agent.skill
def double(text: str) -> str:
    return 2 * text


@agent.skill
def held(folder: str) -> int:
    """Leave a mark, and run until the test creates the file `go`."""
    (Path(folder) / f"began-{os.getpid()}-{time.time_ns()}").touch()
    while not (Path(folder) / "go").exists():
        time.sleep(0.01)
    return os.getpid()


@agent.skill
def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@agent.skill
async def reset_budget(ctx: Context) -> None:
    await ctx.board.strong.compare_and_set("mesh/budgets/ada", None, {})


@agent.workflow
async def call_off(ctx: Context) -> str:
    child = await ctx.submit("sleep", seconds=600)
    await ctx.ask("Cancel it?", options=["yes", "no"])
    child.cancel()
    await ctx.sleep(0.01)
    return await child


@agent.workflow
async def ballot(ctx: Context) -> str:
    return (await ctx.decide("double", {"text": "a"})).outcome


@agent.skill
def hold_interpreter(ctx: Context, seconds: int) -> int:
    ctypes.PyDLL(None).sleep(seconds)
    return ctx.attempt


@agent.skill(retries=1)
def die() -> None:
    os._exit(7)


@agent.skill
async def count() -> AsyncIterator[int]:
    for number in range(3):
        yield number


@agent.skill
async def shared_state(ctx: Context) -> list:
    data = os.urandom(3_000_000)
    await ctx.board.put("fleet/a", 1)
    await ctx.board.strong.compare_and_set("b", None, 2)
    return [
        await ctx.blobs.get(await ctx.blobs.put(data)) == data,
        await ctx.board.get("fleet/a"),
        await ctx.board.strong.get("b"),
        len(ctx.secret("fleet")),
        "MESH_WORKER_TOKEN" in os.environ,
    ]


@agent.workflow
async def tour(ctx: Context) -> list:
    await ctx.sleep(0.01)
    await ctx.publish("fleet.toured", {})
    await ctx.send(ctx.task, "note", "hello")
    return [
        await ctx.step(len, "abc"),
        await ctx.call("double", text="a"),
        await ctx.call("echo", text="b"),
        [part async for part in ctx.stream("count")],
        await ctx.receive("note"),
        await ctx.ask("Go on?", options=["yes", "no"]),
    ]


@agent.actor("tally", key="key").handler
async def tally(ctx: Context, key: str) -> int:
    await ctx.memory.append("calls", 1)
    return len(await ctx.memory.tail("calls", 10))


desk = agent.actor("desk", key="key")


@desk.handler
async def desk_held(ctx: Context, key: str, folder: str) -> int:
    return await ctx.step(held, folder)


@desk.handler
async def desk_is_running(ctx: Context, key: str, pid: int) -> bool:
    return await ctx.step(is_running, pid)


async def parked(ctx: Context) -> str:
    return await ctx.receive("go")


for version in ("1", "2"):
    agent.workflow(version=version)(parked)
