"""Skills that cost something; each leaves a line in a file for what it really did."""

import time
from pathlib import Path

import anyio

from mesh import Agent, Context

agent = Agent("bounded")


def mark(path, text):
    with Path(path).open("a") as file:
        file.write(f"{text}\n")


@agent.skill(slots=10)
def think(ctx: Context, path: str, gate: str) -> int:
    with ctx.reserve(tokens=100):
        mark(path, ctx.peer)
        while not Path(gate).exists():
            time.sleep(0.02)
        ctx.spend(tokens=60)
    return 60


@agent.workflow
async def fan(ctx: Context, path: str, gate: str) -> None:
    await ctx.map("think", [{"path": path, "gate": gate}] * 50, return_exceptions=True)


@agent.skill(cache=600, rate="2/hour")
def look(path: str, text: str) -> str:
    mark(path, text)
    return text.upper()


@agent.skill
def echo(text: str) -> str:
    return text


@agent.skill
def own_loop(ctx: Context) -> None:
    async def ask():
        async with ctx.reserve(tokens=50):
            await ctx.limit("provider", "1000 tokens/min")
            ctx.spend(tokens=7, usd=0.25)

    anyio.run(ask)


@agent.skill
def write(ctx: Context, gate: str):
    yield ctx.peer
    while not Path(gate).exists():
        time.sleep(0.02)
    yield "the end"


@agent.skill
async def relay(ctx: Context, gate: str):
    async for part in ctx.stream("write", gate=gate):
        yield part
