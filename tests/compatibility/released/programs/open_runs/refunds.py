"""Questions and a handler's key, for customers with tokens. Release 0.6 loads this too."""

import os

from mesh import Agent, Context

agent = Agent("refunds")


@agent.skill
def make_statement(ctx: Context) -> str:
    return f"{ctx.principal} {os.urandom(8).hex()}"


@agent.workflow(strict=True)
async def statement(ctx: Context) -> str:
    return await ctx.options(key="May").call("make_statement")


@agent.workflow(strict=True)
async def refund(ctx: Context, who: str = "") -> str:
    return await ctx.ask("Refund?", options=["yes", "no"], who=who)
