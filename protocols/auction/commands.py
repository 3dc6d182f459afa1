"""What the core tells its auction. Peers and skills come from gossip, demand from tasks."""

from typing import Protocol

import msgspec

from mesh.definitions.limits import CATEGORY_LIMIT
from protocols.auction.parameters import ESTIMATE_UNKNOWN_US
from protocols.scores import MILLION, USD_PER_SECOND, score_of, usd_as_time
from protocols.signals import Labels
from protocols.wire import fitted

MOST = 2**62
"""Numbers of a price above this one count as it."""


class Price(Protocol):
    """The fields of `SetPrice` that say what an agent asks."""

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
    """Bidder: what the skill's agent asks for one task; replaces what it asked before.

    The defaults are those of an agent that asks for nothing.
    """

    skill: str
    version: str
    duration_us: int = 0
    """How long one task takes here, as the agent has it; 0 leaves that to measurement."""
    cost: int = 0
    """What one task costs here, millionths of the unit of account."""
    confidence: int = 1_000_000
    """How likely a task is to succeed here, millionths."""
    agent: str = ""
    is_unknown: bool = False
    """The agent has a bid handler, whose price is missing."""
    sellers: "tuple[PricedSlots, ...]" = ()
    """If several workers have the skill: their bounded prices, of which the above is the worst."""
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
        """The number by which prices are compared. Lower is cheaper."""
        cost = self.cost + usd_as_time(self.usd, USD_PER_SECOND)
        return score_of(self.duration_us or ESTIMATE_UNKNOWN_US, cost, self.confidence)

    def bounded(self) -> "PricedSlots":
        """Return the nearest price that a bid can carry."""
        return PricedSlots(
            self.slots,
            min(max(self.duration_us, 0), MOST),
            min(max(self.cost, 0), MOST),
            min(max(self.confidence, 0), MILLION),
            usd=min(max(self.usd, 0), MOST),
            category=fitted(self.category, CATEGORY_LIMIT),
        )


def priced_slots(slots: int, price: Price) -> PricedSlots:
    """Return slots at the nearest price that a bid can carry."""
    numbers = (price.duration_us, price.cost, price.confidence)
    return PricedSlots(slots, *numbers, usd=price.usd, category=price.category).bounded()


class SetGroupPrices(msgspec.Struct, frozen=True):
    """Bidder: the bounded prices of a group's remote workers, the cheapest first."""

    skill: str
    version: str
    group: Labels
    prices: tuple[PricedSlots, ...]
