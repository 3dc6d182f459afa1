"""Skills with targets, limits and costs."""

from mesh import Agent, Context

agent = Agent("metered")


@agent.skill(target=0.01)
async def ponder(ctx: Context) -> None:
    ctx.spend(tokens=1200, usd=0.25)
    await ctx.sleep(0.02)


@agent.skill(target=3600)
async def brief(ctx: Context) -> str:
    await ctx.options(delay=1).call("ponder")
    for _ in range(3):  # One of them waits, even if the worker stalls once.
        await ctx.limit("model", "1/s")
    return "briefed"


@agent.skill(cache=3600)
def recall() -> str:
    return "known"
