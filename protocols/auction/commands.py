"""The commands that set a bidder's prices.

The auction's other inputs are signals: members and skills from gossip, and demand from tasks.
"""

from typing import Protocol

import msgspec

from mesh.definitions.limits import CATEGORY_LIMIT
from protocols.auction.parameters import ESTIMATE_UNKNOWN_US
from protocols.scores import MILLION, USD_PER_SECOND, score_of, usd_as_time
from protocols.signals import Labels
from protocols.wire import fitted

MOST = 2**62
"""The cap on each number in a price."""


class Price(Protocol):
    """The fields of `SetPrice` that make up an agent's price."""

    @property
    def duration_us(self) -> int: ...  # noqa: D102
    @property
    def cost(self) -> int: ...  # noqa: D102
    @property
    def confidence(self) -> int: ...  # noqa: D102
    @property
    def usd(self) -> int: ...  # noqa: D102
    @property
    def category(self) -> str: ...  # noqa: D102


class SetPrice(msgspec.Struct, frozen=True):
    """Set the price for which this peer's agent runs one task of a skill, replacing the last.

    The defaults mean that the agent states no price.
    """

    skill: str
    version: str
    duration_us: int = 0
    """The agent's estimate of one task's duration here; 0 to use the measured duration."""
    cost: int = 0
    """What one task costs here, in millionths of the unit of account."""
    confidence: int = 1_000_000
    """The chance that a task succeeds here, in millionths."""
    agent: str = ""
    is_unknown: bool = False
    """Whether the agent has a bid handler whose price is missing."""
    sellers: "tuple[PricedSlots, ...]" = ()
    """If several workers have the skill, their bounded prices. The fields above are the worst."""
    usd: int = 0
    """What one task costs here in billionths of a dollar."""
    category: str = ""


class PricedSlots(msgspec.Struct, frozen=True):
    """A number of slots, and what a task costs in them. The other fields are as in `Seller`."""

    slots: int
    duration_us: int = 0
    cost: int = 0
    confidence: int = MILLION
    name: str = ""
    title: str = ""
    is_unknown: bool = False
    usd: int = 0
    category: str = ""

    @property
    def score(self) -> int:
        """The expected time to a success, with costs converted to time. Lower is cheaper."""
        cost = self.cost + usd_as_time(self.usd, USD_PER_SECOND)
        return score_of(self.duration_us or ESTIMATE_UNKNOWN_US, cost, self.confidence)

    def bounded(self) -> "PricedSlots":
        """Return a copy of the price with every number clamped to the range that a bid allows."""
        return PricedSlots(
            self.slots,
            min(max(self.duration_us, 0), MOST),
            min(max(self.cost, 0), MOST),
            min(max(self.confidence, 0), MILLION),
            usd=min(max(self.usd, 0), MOST),
            category=fitted(self.category, CATEGORY_LIMIT),
        )


def priced_slots(slots: int, price: Price) -> PricedSlots:
    """Return `slots` slots at `price`, with its numbers clamped to the range that a bid allows."""
    numbers = (price.duration_us, price.cost, price.confidence)
    return PricedSlots(slots, *numbers, usd=price.usd, category=price.category).bounded()


class SetGroupPrices(msgspec.Struct, frozen=True):
    """Set the bounded prices of the remote workers in one group, the cheapest first."""

    skill: str
    version: str
    group: Labels
    prices: tuple[PricedSlots, ...]
