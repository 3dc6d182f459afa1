"""The events that the auction reports to the other state machines, agents and operators."""

import msgspec


class BidSummary(msgspec.Struct, frozen=True):
    """One bid of a cleared lot, as `mesh why` shows it."""

    bidder: bytes
    units: int
    first_completion_us: int
    first_cost: int
    confidence: int
    multiplier: int
    slots_won: int
    outcome: str
    """``won``, ``lost``, ``declined: reason``, ``silent`` (no commit) or ``unrevealed``."""


class LotCleared(msgspec.Struct, frozen=True, tag="auction.lot-cleared"):
    """The issuer's report of a lot, with every candidate's bid and outcome, for `mesh why`.

    The code calls this the lot's *story*.
    """

    lot: str
    skill: str
    version: str
    units: int
    awarded: int
    bids: tuple[BidSummary, ...]
    opened_wall_ns: int
    cleared_wall_ns: int
    trace: str = ""


class LotFailed(msgspec.Struct, frozen=True, tag="auction.lot-failed"):
    """The issuer's report that a lot won no slots. It opens another lot after `retry_ns`."""

    lot: str
    skill: str
    version: str
    reason: str
    """``no-candidate``, ``no-bid`` or ``no-capacity``."""
    retry_ns: int
