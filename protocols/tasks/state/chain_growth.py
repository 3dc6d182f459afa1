"""One peer's counts of the hops of its most recent chains, which are kept only in memory.

A chain without a limit on its tasks (`money/head_starts.py`) is not stopped. Each peer counts the
hops that it starts for its 4,096 most recent chains, only to raise an alert.
"""

from collections import OrderedDict
from typing import NamedTuple

from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.machine import SECOND_NS
from protocols.tasks.bounds import CALLS, UNBOUND
from protocols.tasks.causes import decode_cause
from protocols.tasks.options import Envelope

RUNAWAY_HOPS = 5_000
"""A chain is reported once this peer has started so many of its hops."""
QUIET_NS = 600 * SECOND_NS
"""It is no longer reported after this long without another one."""
CHAINS_LIMIT = 4_096
"""How many chains are counted. The one that has been quiet for longest makes room."""


class Runaway(NamedTuple):
    """A chain that has grown very large: its id, its hops here, and its latest path and time."""

    chain: str
    hops: int
    path: str
    at_ns: int


class ChainGrowth:
    """Counts the hops that one peer starts, by chain."""

    def __init__(self) -> None:
        self._counts: OrderedDict[bytes, int] = OrderedDict()
        self._runaways: dict[bytes, Runaway] = {}

    def count(self, envelope: Envelope, now: int) -> None:
        """Count a new reaction task or delivery as a hop of its chain, to detect endless loops.

        The first hop is not counted, because most chains end with it. Nor is a chain that has a
        limit on its tasks.
        """
        if (cause := decode_cause(envelope.cause)) is None or cause.hops == 1:
            return
        budgets = (envelope.bounds or UNBOUND).budgets
        if any(each.is_of_chain and each.limits[CALLS] < AMOUNT_LIMIT for each in budgets):
            return
        chain = cause.chain
        hops = self._counts[chain] = self._counts.pop(chain, 0) + 1
        if hops >= RUNAWAY_HOPS:
            self._runaways[chain] = Runaway(chain.hex(), hops, cause.in_words, now)
        if len(self._counts) > CHAINS_LIMIT:
            self._runaways.pop(self._counts.popitem(last=False)[0], None)

    def runaways(self, now: int) -> list[Runaway]:
        """Return the chains that have grown large, and are still growing."""
        return [each for each in self._runaways.values() if now - each.at_ns < QUIET_NS]
