"""Workflows with a mailbox and with an undo step, for tests on real peers."""

import asyncio

from mesh import Agent, Context

agent = Agent("orders")


@agent.skill
def book(what: str) -> str:
    return what


@agent.workflow(strict=True)
async def order(ctx: Context) -> None:
    await ctx.call("book", what="charge")
    ctx.compensate(ctx.call, "book", what="refund")
    await ctx.ask("Ship it?")


@agent.workflow(strict=True)
async def collect(ctx: Context) -> list[int]:
    got = [await ctx.receive("item") for _ in range(3)]
    return got + [each.value for each in await ctx.close_mailbox()]


@agent.workflow
async def leaves_a_receive(ctx: Context) -> list[object]:
    waiting = asyncio.ensure_future(ctx.options(name="beside").receive("item"))
    await ctx.sleep(0.1)
    return [waiting.done()]
