"""A workflow that returns the messages that it has received."""

from mesh import Agent, Context

agent = Agent("post")


@agent.workflow
async def inbox(ctx: Context) -> list[str]:
    """Collects mail until one says ``end``."""
    received = [await ctx.receive("mail")]
    while received[-1] != "end":
        received.append(await ctx.receive("mail"))
    return received
