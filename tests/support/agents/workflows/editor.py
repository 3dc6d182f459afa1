"""Workflows that people steer."""

from mesh import Agent, Context

agent = Agent("editor")


@agent.workflow(version="1")
async def publishes(ctx: Context, title: str) -> str:
    """Asks whether, and waits to be told when."""
    answer = await ctx.ask(
        f"Publish {title}?", options=["yes", "no"], about={"title": title}, timeout=3600
    )
    when = await ctx.receive("when")
    return f"{title}: {answer}, {when}"


@agent.workflow(version="1")
async def signs(ctx: Context, amount: int) -> bool:
    """Asks somebody with a role."""
    return await ctx.ask(f"Pay {amount}?", type=bool, who="cashier")


@agent.skill
async def wonders(ctx: Context) -> str:
    """A plain skill asks, too."""
    return await ctx.ask("What now?\x1b[2J")


@agent.skill
def opines(ctx: Context, title: str) -> str:
    """Nobody is of one mind with anybody."""
    return f"as {ctx.peer} has it"


@agent.workflow(version="1")
async def settles(ctx: Context, title: str) -> str:
    """Has people say what voters cannot."""
    return (await ctx.decide("opines", {"title": title}, escalate=True)).outcome
