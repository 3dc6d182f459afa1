"""An agent with something to do for each dialog and each field of the page."""

from dataclasses import dataclass
from datetime import date

from mesh import Agent, Context

agent = Agent("counter")
customers = agent.actor("customer", key="id")


@dataclass
class Parcel:
    weight: int
    is_fragile: bool = False


@agent.skill
async def ship(parcel: Parcel, on: date) -> str:
    return repr((parcel, on))


@agent.workflow
async def repeat(ctx: Context, text: str = "nothing", n: int = 1) -> str:
    return await ctx.step(str, f"{len(text)} {text[:20]} x{n}")


@agent.workflow
async def listen(ctx: Context) -> list:
    return [await ctx.receive("note"), await ctx.receive("note")]


@agent.workflow
async def wonder(ctx: Context) -> str:
    return await ctx.ask("What next?")


@customers.handler
async def talk(ctx: Context, id: int, text: str, tone: str = "plain") -> str:
    await ctx.memory.append("said", text)
    return f"{tone}: {text}"
