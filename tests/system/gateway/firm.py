"""An agent whose results rest on a source that is down, two calls further down."""

from mesh import Agent, Context, NoRetry

agent = Agent("firm")


@agent.skill
async def source(n: int) -> int:
    if n == 2:
        raise NoRetry("this source is down")
    return 10


@agent.skill
async def team(ctx: Context) -> int:
    parts = await ctx.gather(*[ctx.call(source, n=n) for n in range(3)], allow_partial=True)
    return sum(part or 0 for part in parts)


@agent.skill
async def manager(ctx: Context, accepts: bool = False) -> int:
    if accepts:
        ctx.accept_gaps()
    return await ctx.call(team)


@agent.skill
async def speaker(ctx: Context, accepts: bool = False) -> dict:
    total = await ctx.call(manager, accepts=accepts)
    return {"role": "ROLE_AGENT", "parts": [{"text": str(total)}]}


@agent.workflow
async def director(ctx: Context, accepts: bool = False) -> int:
    return await ctx.call(manager, accepts=accepts)
