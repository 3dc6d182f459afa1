"""Agents that all have the skill ``check``, and count how often they run."""

from collections import Counter
from typing import Any

from mesh import Agent, Bid
from mesh.testing import LocalMesh

ran = Counter[str]()
WAYS = ("quote", "price", "none")
"""How an agent takes part in the market."""


def juror(name, way="quote", cost=1.0, says=None, labels=(), **options):
    """Returns an agent that answers with its name. A cost of None declines."""
    agent = Agent(name, labels=labels)

    @agent.skill(name="check", **options)
    def check(claim: str) -> Any:
        ran[name] += 1
        if isinstance(says, Exception):
            raise says
        return name if says is None else says

    def bid() -> Bid | None:
        if isinstance(cost, Exception):
            raise cost
        return None if cost is None else Bid(cost=cost)

    if way == "quote":
        agent.quote("check")(bid)
    elif way == "price":
        agent.bid(lambda offer: bid())
    return agent


def jury(way="quote", **options):
    """Returns the agents c, a and b, in the order of their prices."""
    return [juror(name, way, cost, **options) for cost, name in enumerate("cab", 1)]


def apart(caller, *jurors, **options):
    """Returns a mesh in which each agent has a peer of its own."""
    agents = {f"peer-{at}": it for at, it in enumerate((caller, *jurors), 1)}
    return LocalMesh(peers=len(agents), agents=agents, seed=1, **options)


def hosting(caller, *jurors, **options):
    """Returns a mesh whose peers have all agents, unless a `LocalMesh` cannot tell their prices."""
    if any(each.bidding for each in jurors):
        return apart(caller, *jurors, **options)
    return LocalMesh(agents=[caller, *jurors], seed=1, **options)
