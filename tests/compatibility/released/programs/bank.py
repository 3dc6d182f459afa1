"""Actors, subscribers and strict workflows as they were written for commit cc0032d2."""

import asyncio
import dataclasses
from collections.abc import AsyncIterator

from mesh import Agent, Context

agent = Agent("bank")
account = agent.actor("account", key="owner")


@dataclasses.dataclass
class Order:
    item: str
    sizes: frozenset[int]


def effect(log: str, text: str) -> str:
    with open(log, "a") as file:
        print(text, file=file)
    return text


def describe(log: str, order: Order) -> str:
    return effect(log, order.item)


@account.handler(strict=True)
async def deposit(ctx: Context, owner: str, amount: int) -> int:
    return await ctx.memory.append("entries", amount)


@agent.subscribe("paid", name="books")
@account.handler(strict=True)
async def book(ctx: Context, owner: str, amount: int, is_held: bool = False) -> None:
    await ctx.memory.append("entries", amount)
    if is_held:
        await ctx.ask(f"Book for {owner}?")


@account.query
async def entries(ctx: Context, owner: str) -> list[int]:
    return await ctx.memory.tail("entries", 1000)


@agent.workflow(strict=True)
async def pay(ctx: Context, owner: str, amount: int) -> int:
    await ctx.publish("paid", {"owner": f"{owner}-books", "amount": amount}, key=owner)
    await ctx.sleep(0.05)
    return await ctx.call(deposit, owner=owner, amount=amount)


@agent.workflow(strict=True)
async def purchase(ctx: Context, log: str) -> list:
    item = await ctx.step(describe, log, Order("ink", frozenset({1, 2})))
    ctx.compensate(effect, log, "undone")
    receipt = await ctx.blobs.put(b"receipt")
    await ctx.step(lambda blob: None, receipt)
    await ctx.board.increment(f"count/{ctx.task}")
    await asyncio.gather(*[ctx.options(key=log + each).step(effect, log, each) for each in "ab"])
    answer = await ctx.ask("Buy it?")
    read = (await ctx.blobs.get(receipt)).decode()
    return [item, answer, read, await ctx.receive("note"), await ctx.board.get(f"count/{ctx.task}")]


@agent.workflow(strict=True)
async def statement(ctx: Context) -> AsyncIterator[str]:
    yield "first"
    yield await ctx.ask("Print more?")
