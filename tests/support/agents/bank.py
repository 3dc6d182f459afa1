"""Work that leaves every kind of state behind. Its effects are lines in a file."""

import asyncio
from pathlib import Path

from mesh import Agent, Context

agent = Agent("bank")
account = agent.actor("account", key="owner")


def note(file: str, line: str) -> None:
    with Path(file).open("a") as effects:
        effects.write(f"{line}\n")


@agent.skill
async def hold(file: str) -> str:
    note(file, "hold")
    while not Path(f"{file}.go").exists():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.05)
    return "released"


@agent.skill
async def tick(file: str) -> None:
    note(file, "tick")


@agent.workflow(strict=True)
async def order(ctx: Context, file: str) -> str:
    await ctx.step(note, file, "charged")
    answer = await ctx.ask("Ship it?", options=["yes", "no"])
    await ctx.step(note, file, "shipped")
    return answer


@agent.workflow(strict=True)
async def pinned(ctx: Context, file: str, peer: str) -> str:
    return await ctx.options(to=peer).call("hold", file=file)


@account.handler
async def book(ctx: Context, owner: str, n: int) -> None:
    await ctx.memory.append("booked", n)


@agent.subscribe("transfers", name="audit")
@account.handler
async def audit(ctx: Context, owner: str, n: int) -> None:
    await ctx.memory.append("booked", n)


@account.query
async def booked(ctx: Context, owner: str) -> list[int]:
    return await ctx.memory.read("booked")


@agent.workflow(strict=True)
async def transfer(ctx: Context, n: int) -> int:
    await ctx.call("book", owner="ada", n=n)
    await ctx.call("book", owner="bob", n=n)
    await ctx.publish("transfers", {"owner": "auditor", "n": n})
    return n
