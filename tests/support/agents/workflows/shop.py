"""A workflow whose code a test changes."""

from mesh import Agent, Context

agent = Agent("shop")


def tea() -> str:
    return "tea"


def cake() -> str:
    return "cake"


@agent.workflow
async def order(ctx: Context) -> str:
    ordered = await ctx.step(tea)
    await ctx.receive("go")
    return str(ordered)
