"""Handlers that wait for a file. Each first writes its process id to ``GATE.pid``."""

import asyncio
import ctypes
import os
import time
from pathlib import Path

from mesh import Agent, Context

agent = Agent("tenants")


def begin(gate):
    with Path(f"{gate}.pid").open("a") as file:
        print(os.getpid(), file=file)


def wait(gate):
    begin(gate)
    while not Path(gate).exists():
        time.sleep(0.05)
    return os.getpid()


@agent.skill(retries=0)
def in_thread(gate: str) -> int:
    return wait(gate)


@agent.skill(retries=0)
async def blocks_loop(gate: str) -> int:
    return wait(gate)


@agent.skill(retries=0, slots=100)
async def leaves_thread(gate: str) -> int:
    return await asyncio.to_thread(wait, gate)


@agent.skill(retries=0)
async def ignores_cancel(gate: str) -> int:
    try:
        return await asyncio.to_thread(wait, gate)
    except asyncio.CancelledError:
        return await asyncio.to_thread(wait, gate)


@agent.workflow(retries=0, slots=100)
async def buy(ctx: Context, gate: str) -> int:
    return await ctx.options(repeatable=False).step(wait, gate)


@agent.workflow(retries=0)
async def undoes_after_cancel(ctx: Context, gate: str) -> int:
    ctx.compensate(begin, gate)
    return await ctx.call("in_thread", gate=gate)


@agent.workflow(retries=0)
async def undoes_after_timeout(ctx: Context, gate: str) -> int:
    ctx.compensate(begin, gate)
    return await ctx.options(timeout=2).call("in_thread", gate=gate)


@agent.skill(retries=0)
async def awaits_child(ctx: Context, gate: str) -> int:
    return await ctx.call("in_thread", gate=gate)


@agent.skill(retries=0)
def holds_lock(gate: str) -> int:
    """Hold the interpreter's lock until somebody opens the pipe ``GATE.pipe``."""
    os.mkfifo(f"{gate}.pipe")
    begin(gate)
    ctypes.PyDLL(None).open(f"{gate}.pipe".encode(), os.O_RDONLY)
    return os.getpid()
