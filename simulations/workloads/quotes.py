"""Specialists that quote for each task: who they are, what they bid, and who calls them."""

from typing import Annotated

import msgspec

SKILL = "advise"
TOPICS = 5
"""A task's topic is its index modulo this. Nobody bids for the last topic."""
COSTS = {
    "first": {0: 1.0, 1: 3.0},
    "second": {1: 1.0},
    "third": {2: 1.0},
    "generalist": {0: 4.0, 1: 4.0, 2: 4.0, 3: 4.0},
    "braggart": {0: 0.8, 3: 3.0},
}
"""What each agent asks, by topic. The braggart claims to be sure, and mostly fails."""
MAX_COST = 2.0
"""The limit of the callers that set one."""


class QuoteLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How often the specialists are called, and how often for the workflows of `fallbacks.py`."""

    submissions: Annotated[int, msgspec.Meta(ge=0)] = 0
    orders: Annotated[int, msgspec.Meta(ge=0)] = 0
    scored: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0
    """The share of their results that gets feedback."""

    @property
    def is_any(self) -> bool:
        """Whether peers host the specialists."""
        return bool(self.submissions or self.orders)


class Quoted(msgspec.Struct, frozen=True):
    """A quote handler is about to return a bid or to abstain."""

    task: str
    agent: str


class Advised(msgspec.Struct, frozen=True):
    """An agent has begun an attempt."""

    task: str
    agent: str
    index: int


def agents_at(position: int) -> tuple[str, str]:
    """Return the agents of a peer. Three peers have all of them."""
    names = list(COSTS)
    return names[2 * position % len(names)], names[(2 * position + 1) % len(names)]


def cost_of(agent: str, index: int) -> float | None:
    """Return what an agent asks for a task, or None if it abstains."""
    return COSTS[agent].get(index % TOPICS)


def is_limited(index: int) -> bool:
    """Return whether the caller of a task sets `MAX_COST`."""
    return index % 3 == 0


def may_run(agent: str, index: int) -> bool:
    """Return whether an agent bids for a task within its caller's limit."""
    cost = cost_of(agent, index)
    return cost is not None and (cost <= MAX_COST or not is_limited(index))
