"""Workflows that keep messages in flight between partitions."""

from mesh import Agent, Context

agent = Agent("depositor")
account = agent.actor("account", key="owner")


@account.handler
async def deposit(ctx: Context, owner: str) -> None:
    await ctx.memory.append("deposits", 1)


@agent.workflow(slots=16)
async def keep_depositing(ctx: Context, number: int) -> None:
    for turn in range(5000):
        await ctx.call("deposit", owner=f"{number}-{turn % 7}")
