"""Two agents in one file that quote for one skill. A remote worker adds a third."""

import os
import time
from typing import Annotated

from mesh import Agent, Bid, Context, Sensitive


def doctor(name):
    agent = Agent(name)

    @agent.skill(slots=2, retries=5)
    def diagnose(topic: str, seconds: float = 0) -> str:
        time.sleep(seconds)
        return name

    return agent


specialist = doctor("net" if "MESH_SECRET_FLEET" in os.environ else "db")
generalist = doctor("any")


@specialist.quote("diagnose", timeout=5)
async def of_specialist(ctx: Context, topic):
    async with ctx.reserve(tokens=10):
        ctx.spend(tokens=7)
    if topic == "raise":
        raise ValueError("a bad topic")
    return Bid(cost=await ctx.board.get("price") or 0) if topic == specialist.name else None


@generalist.skill
def pay(card: Annotated[str, Sensitive], scan: str) -> int:
    return len(scan)


@generalist.quote(pay)
def of_payment(ctx: Context, card, scan):
    if not scan:
        raise ValueError(f"{ctx.principal} has sent no scan of {card}")
    return Bid()


@generalist.quote("diagnose", timeout=1)
def of_generalist(topic):
    if topic == "db":
        time.sleep(3600)
    return None if topic == "nothing" else Bid(cost=1000)
