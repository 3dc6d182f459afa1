"""A backlog that lies under a run's operations, and is audited when the faults have ended.

Half of it is delayed beyond the end of the run. The other half is queued for a few slow slots, so
leaders keep fetching tasks from disk while they are struck, and some of its results are large.
"""

import random
import time
from collections.abc import Callable
from typing import Any

from mesh import Client
from tests.verification.torture.agents import result_of_backlog
from tests.verification.torture.clients import ERRORS
from tests.verification.torture.cluster import Cluster

CHUNK = 5000
PADDING = "x" * 1024
SAMPLE = 300
"""How many of the first queued tasks, and how many of all, are looked up in the audit."""
DAY_S = 86_400


class Backlog:
    """The ids of the tasks that were acknowledged, by their numbers."""

    def __init__(self, cluster: Cluster, count: int, seed: int) -> None:
        self._cluster, self._count = cluster, count
        self._rng = random.Random(f"{seed}/backlog")
        self._ids: list[str] = []

    def fill(self) -> None:
        """Submit the tasks. No fault strikes meanwhile."""
        with Client(address=self._cluster.having("up")[0].socket) as client:
            for first in range(0, self._count, CHUNK):
                numbers = range(first, min(first + CHUNK, self._count))
                view = client.options(delay=DAY_S) if first >= self._count / 2 else client
                inputs = ({"number": number, "padding": PADDING} for number in numbers)
                self._ids += [handle.id for handle in view.submit_many("backlog", inputs)]
                if len(self._ids) % (10 * CHUNK) == 0:
                    self._cluster.note("backlog", detail=f"{len(self._ids)} tasks")

    def audit(self) -> None:
        """Check that every task is still there once, and that a sample has the right results."""
        if not self._ids:
            return
        count = self._patiently(_count, lambda found: found == len(self._ids))
        if count != len(self._ids):
            self._cluster.note("backlog lost", detail=f"{count} of {len(self._ids)} are listed")
        numbers = range(len(self._ids))
        sample = [*numbers[:SAMPLE], *self._rng.sample(numbers, min(SAMPLE, len(numbers)))]
        for number in sample:
            view = self._patiently(lambda client, task=self._ids[number]: client.task(task))
            if not isinstance(view, dict):
                self._cluster.note("backlog lost", detail=f"task {number}: {view}")
                return
            is_right = view["state"] == "done" and view["result"] == result_of_backlog(number)
            if not is_right and view["state"] not in ("accepted", "running", "waiting"):
                self._cluster.note("backlog wrong", detail=f"task {number} is {view['state']}")
        done = self._patiently(lambda client: _count(client, "done"))
        self._cluster.note("backlog", detail=f"{done} tasks have ended")
        if not done:
            self._cluster.note("no service", detail="no task of the backlog has ended")

    def _patiently(
        self, ask: Callable[[Client], Any], is_final: Callable[[Any], bool] = lambda _: True
    ) -> Any:
        """Return an answer of any peer, or the last error once patience has run out."""
        deadline = time.monotonic() + self._cluster.patience_s
        while True:
            try:
                with Client(address=self._rng.choice(self._cluster.having("up")).socket) as client:
                    answer = ask(client)
                if is_final(answer):
                    return answer
            except ERRORS as error:
                answer = error
            if time.monotonic() > deadline:
                return answer
            time.sleep(1)


def _count(client: Client, *states: str) -> int:
    """Return how many tasks are listed. It is off while a partition changes its leader."""
    wanted = {"states": states, "limit": 1, "everywhere": True, "only": {"skill": "backlog"}}
    told = client.ask("tasks", wanted)
    return len(told["tasks"]) + told["left"]
