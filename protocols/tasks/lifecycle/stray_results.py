"""Successful results of tasks that this peer does not hold, usually because it led them earlier.

A worker drops a result once it is acknowledged. That no leader has adopted the attempt so far does
not prove that none needs it, because a leader may have failed unnoticed. So this peer follows the
tasks, and acknowledges their results when it learns that they have ended or are unknown.
"""

from collections.abc import Sequence

from protocols.tasks.following import CUSTODIAN, Following
from protocols.tasks.messages import BATCH_LIMIT, ResultsAck
from protocols.tasks.state.adoption_window import AdoptionWindow
from protocols.tasks.state.commit_outbox import CustodianOutbox

STRAYS_LIMIT = 4 * BATCH_LIMIT
"""The results that wait at once. Further batches are ignored, and their workers repeat them."""


class StrayResults:
    """The batches of results that wait for their tasks to end at other leaders."""

    def __init__(
        self, following: Following, adoptions: AdoptionWindow, outbox: CustodianOutbox
    ) -> None:
        self._following = following
        self._adoptions = adoptions
        self._outbox = outbox
        self._batches: dict[tuple[bytes, int], set[str]] = {}

    def hold(self, worker: bytes, batch: int, tasks: Sequence[str], now: int) -> None:
        """Acknowledge a worker's batch once these tasks have ended."""
        if (worker, batch) in self._batches:
            return
        if sum(map(len, self._batches.values())) + len(tasks) <= STRAYS_LIMIT:
            self._batches[worker, batch] = set(tasks)
            self._following.add(CUSTODIAN, tasks, b"", now)

    def end_step(self) -> None:
        """Apply the ends that have arrived. This has to run before they are cleared."""
        if not (self._batches and self._following.for_custodian):
            return
        ended = {end.task for end in self._following.for_custodian}
        for (worker, batch), tasks in tuple(self._batches.items()):
            tasks.difference_update(tasks & ended)
            if not tasks:
                del self._batches[worker, batch]
                # After a change of leaders, the batch's other outcomes may not have been committed.
                if not self._adoptions.is_open:
                    self._outbox.send(worker, ResultsAck((batch,)))
