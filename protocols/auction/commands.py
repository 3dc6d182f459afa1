"""What the core tells its auction. Peers and skills come from gossip, demand from tasks."""

import msgspec

from protocols.auction.clearing import MILLION, score
from protocols.auction.messages import Unit
from protocols.auction.parameters import ESTIMATE_UNKNOWN_US
from protocols.signals import Labels

MOST = 2**62
"""Numbers of a price above this one count as it."""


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


class PricedSlots(msgspec.Struct, frozen=True):
    """A number of slots, and what a task costs in them. The other fields are as in `Seller`."""

    slots: int
    duration_us: int = 0
    cost: int = 0
    confidence: int = MILLION
    name: str = ""
    title: str = ""
    is_unknown: bool = False

    @property
    def score(self) -> int:
        """The number by which prices are compared. Lower is cheaper."""
        unit = Unit(self.duration_us or ESTIMATE_UNKNOWN_US, self.cost, self.confidence)
        return score(unit, MILLION)

    def bounded(self) -> "PricedSlots":
        """Return the nearest price that a bid can carry."""
        return PricedSlots(
            self.slots,
            min(max(self.duration_us, 0), MOST),
            min(max(self.cost, 0), MOST),
            min(max(self.confidence, 0), MILLION),
        )


class SetGroupPrices(msgspec.Struct, frozen=True):
    """Bidder: the bounded prices of a group's remote workers, the cheapest first."""

    skill: str
    version: str
    group: Labels
    prices: tuple[PricedSlots, ...]
