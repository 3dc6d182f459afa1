"""Successful results of tasks that this peer does not hold, usually because it led them earlier.

A worker drops a result once it is acknowledged. That no leader has adopted the attempt so far does
not prove that none needs it, because a leader may have failed unnoticed. So this peer follows the
tasks, and acknowledges their results when it learns that they have ended or are unknown.
"""

from collections.abc import Sequence

from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import BATCH_LIMIT, Results, ResultsAck
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.result_watches import LEADER, ResultWatches
from protocols.tasks.state.adoption_window import AdoptionWindow

STRAYS_LIMIT = 4 * BATCH_LIMIT
"""The results that wait at once. Further batches are ignored, and their workers repeat them."""


class StrayResults(Part):
    """Delays the acknowledgement of results for tasks that another peer now leads.

    The worker then keeps those results until the tasks have ended there.
    """

    def __init__(
        self, context: LeaderContext, watches: ResultWatches, adoptions: AdoptionWindow
    ) -> None:
        self._watches = watches
        self._adoptions = adoptions
        self._outbox = context.outbox
        self._batches: dict[tuple[bytes, int], tuple[set[str], set[int]]] = {}
        """The tasks that each batch waits for, and the partitions of all its ids."""

    def hold(self, worker: bytes, results: Results, tasks: Sequence[str], now: int) -> None:
        """Delay acknowledging a worker's results until these tasks have ended at another leader."""
        if (worker, results.batch) in self._batches:
            return
        if sum([len(each) for each, _ in self._batches.values()]) + len(tasks) <= STRAYS_LIMIT:
            partitions = self._adoptions.partitions_of(each.task for each in results.outcomes)
            self._batches[worker, results.batch] = (set(tasks), partitions)
            self._watches.add(LEADER, tasks, b"", now)

    def work_lists(self) -> WorkLists:
        """Return the batches that wait."""
        return (self._batches,)

    def finish_input(self) -> None:
        """Acknowledge the workers' batches of results whose tasks have all ended elsewhere.

        This has to run before `ResultWatches.for_leader`, which lists the ends, is cleared.
        """
        if not (self._batches and self._watches.for_leader):
            return
        ended = {end.task for end in self._watches.for_leader}
        for (worker, batch), (tasks, partitions) in tuple(self._batches.items()):
            tasks.difference_update(tasks & ended)
            if not tasks:
                del self._batches[worker, batch]
                # After a change of leaders, the batch's other outcomes may not have been committed.
                if not self._adoptions.is_open(partitions):
                    self._outbox.send(worker, ResultsAck((batch,)))
