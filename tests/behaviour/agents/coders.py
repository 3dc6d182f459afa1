"""Agents that share the skill `fix`, and the ways in which a mesh can place its tasks."""

import asyncio

from mesh.agent import Agent, Bid, Context
from mesh.testing import LocalMesh

LAYOUTS = ("one peer", "two peers", "quotes", "prices")


class Coder:
    """An agent that takes `seconds`, unless `error` returns an exception for the issue."""

    def __init__(self, name, layout="", seconds=0, error=None, usd=0.01, labels=(), **options):
        self.agent = agent = Agent(name, labels=labels)
        self.error, self.seconds, self.issues = error, seconds, []

        @agent.skill(name="fix", **{"slots": 1, **options})
        async def fix(ctx: Context, issue: int) -> str:
            self.issues.append(issue)
            if self.error and (raised := self.error(ctx, issue)):
                raise raised
            await asyncio.sleep(self.seconds)
            return name

        if layout == "quotes":
            agent.quote("fix")(lambda: Bid(usd=usd))
        elif layout == "prices":
            agent.bid(lambda offer: Bid(cost=usd))


def broken(ctx, issue):
    return RuntimeError("logged out")


def mesh_of(layout, *coders, **options):
    agents = [coder.agent for coder in coders]
    if layout in ("two peers", "prices"):
        hosts = {f"peer-{at + 1}": agent for at, agent in enumerate(agents)}
        return LocalMesh(peers=3, agents=hosts, **options)
    return LocalMesh(peers=1, agents=agents, **options)


def troubles(mesh):
    return {row["agent"]: it for row in mesh.client.agents() for it in row["troubles"]}
