"""Actors for the tests of the tools that manage them."""

from typing import Annotated

from mesh import Agent, Context, Sensitive

agent = Agent("desk")
support = agent.actor("support", key="customer", expire="30d")
supporter = agent.actor("supporter", key="name")


@support.handler
async def chat(ctx: Context, customer: int, text: str) -> int:
    length = await ctx.memory.append("messages", text)
    if text == "hold":
        await ctx.receive("go")
    if text == "release":
        async with ctx.actor.released():
            await ctx.receive("go")
    return length


@support.handler
async def sign_in(ctx: Context, customer: int, password: Annotated[str, Sensitive]) -> None:
    await ctx.memory.set("password", password)
    await ctx.memory.append("passwords", password)


@supporter.handler
async def store(ctx: Context, name: str, values: dict[str, str]) -> None:
    batch = ctx.memory.batch()
    for each, value in values.items():
        batch.set(each, value)
    await batch.commit()


@agent.workflow
async def greet(ctx: Context, customer: int) -> int:
    return await ctx.call(chat, customer=customer, text="hello")
