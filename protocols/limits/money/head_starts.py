"""Spares small chains the wait for their limit on tasks. The counts are kept only in memory.

Each posted chain has the account `mesh.chain/ID`. Its limit on `calls` is the limit on tasks, and
asks people even if the rest of the budget does not. Each peer starts a hundredth of that limit
without reserving it, and charges those tasks afterwards. Under a budget, they wait only for a read
of the account. Without one, they wait for nothing and are charged only when that head start is used
up, so most chains never get a register. With `max_chain_tasks`, a chain without a post gets such an
account too.

The account's register says which partition asks people, and whether they have refused. Tasks in
other partitions look again every ten seconds. If no task of the asking partition has looked for a
minute, another partition takes over.

Waiting for a chain's account would triple the time of a hop, so a chain's first tasks do not, and
the limit is exact only to a hundredth for each peer.
"""

from collections import OrderedDict

from protocols.tasks.bounds import CALLS, Budget
from protocols.tasks.causes import decode_cause

CHAINS_LIMIT = 4_096
"""How many chains are counted. The one that has been quiet for longest makes room."""
HEAD_START = 100
"""A peer starts one in so many of a chain's allowed tasks before it waits for the account."""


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
