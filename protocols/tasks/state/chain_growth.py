"""One peer's counts of the tasks of its most recent chains, which are kept only in memory.

They spare small chains the wait for their limit on tasks, and report large ones that have none.

Each posted chain has the account `mesh.chain/ID`. Its limit on `calls` is the limit on tasks, and
asks people even if the rest of the budget does not. Each peer starts a hundredth of that limit
without reserving it, and charges those tasks afterwards. Under a budget, they wait only for a read
of the account. Without one, they wait for nothing and are charged only when that head start is used
up, so most chains never get a register. With `max_chain_tasks`, a chain without a post gets such an
account too. Otherwise each peer counts in memory the hops that it starts for its 4,096 most recent
chains, only to raise an alert.

The account's register says which partition asks people, and whether they have refused. Tasks in
other partitions look again every ten seconds. If no task of the asking partition has looked for a
minute, another partition takes over.

Waiting for a chain's account would triple the time of a hop, so a chain's first tasks do not, and
the limit is exact only to a hundredth for each peer.
"""

from collections import OrderedDict
from typing import NamedTuple

from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.machine import SECOND_NS
from protocols.tasks.bounds import CALLS, UNBOUND, Budget
from protocols.tasks.causes import decode_cause
from protocols.tasks.options import Envelope

RUNAWAY_HOPS = 5_000
"""A chain is reported once this peer has started so many of its hops."""
QUIET_NS = 600 * SECOND_NS
"""It is no longer reported after this long without another one."""
CHAINS_LIMIT = 4_096
"""How many chains are counted. The one that has been quiet for longest makes room."""
HEAD_START = 100
"""A peer starts one in so many of a chain's allowed tasks before it waits for the account."""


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


class HeadStarts:
    """Lets the first tasks of a chain start without reserving their place under its limit on tasks.

    If the chain has no other limit, its register hears of them only once the head start is used up,
    so most chains never get one. Each peer can exceed the limit by a hundredth at most.
    """

    def __init__(self) -> None:
        self._counts: OrderedDict[str, int] = OrderedDict()
        self._deferred: dict[str, int] = {}

    def allows(self, budget: Budget, encoded: bytes) -> bool:
        """Count a chain's new task, and return whether it may start without a reservation.

        `encoded` is the task's cause.
        """
        name, most = budget.principal, budget.limits[CALLS] // HEAD_START
        count = self._counts[name] = self._counts.pop(name, 0) + 1
        if len(self._counts) > CHAINS_LIMIT:
            self._deferred.pop(self._counts.popitem(last=False)[0], None)
        # A slow loop may have been forgotten at each of its hops.
        return count <= most and ((cause := decode_cause(encoded)) is None or cause.hops <= most)

    def defer(self, name: str, tasks: int) -> None:
        """Count tasks that have started, but have yet to be charged to their chain's task limit."""
        if name in self._counts:
            self._deferred[name] = self._deferred.get(name, 0) + tasks

    def take_deferred(self, name: str) -> int:
        """Return how many tasks a chain's register has not been told of, and reset that count."""
        return self._deferred.pop(name, 0)
