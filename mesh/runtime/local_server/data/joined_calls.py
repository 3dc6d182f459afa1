"""Takes a failed call off a chain's report once the task that it had joined has succeeded.

A call joins another caller's turn by its idempotency key, or by steering. That turn may belong to
no chain, and does not know who has shared its failure. So it is looked up when a report is wanted.
"""

from collections.abc import Iterable
from functools import partial

from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.pending import PendingRequests
from mesh.runtime.local_server.waits import Waits
from protocols.chains.messages import FailedCall, FailedCalls, FollowCalls
from protocols.tasks.commands import LookUpTask
from protocols.tasks.events import TaskLookedUp, TaskView
from protocols.tasks.state.task import DONE

FIRST_REQUEST = 1 << 46
"""No other service numbers its lookups from here on."""


class JoinedCalls:
    """Looks up the tasks that a chain's failed calls had joined, to see if they succeeded later.

    Attributes:
        lookups: The pending lookups, to which the owner of this object passes the core's answers.
    """

    def __init__(self, driver: CommandSink, leaders: LeaderClient, waits: Waits) -> None:
        self._leaders = leaders
        self.lookups = PendingRequests[TaskLookedUp](driver, waits, FIRST_REQUEST)

    async def clear(self, chain: bytes) -> bool:
        """Take calls off a chain's failures if the task that they shared has since succeeded.

        Return whether any call was taken off.
        """
        found, _ = await self._leaders.ask_each(FollowCalls(chain), FailedCalls)
        views: dict[str, TaskView | None] = {}
        has_cleared = False
        for partition, failed in found.items():
            await self._look_up([call.task for call in failed.calls], views)
            await self._look_up([it.read_by for it in views.values() if it and it.read_by], views)
            if cleared := [call.stand_in for call in failed.calls if _has_succeeded(call, views)]:
                request = FollowCalls(chain, tuple(cleared))
                await self._leaders.ask(partition, request, FailedCalls, is_write=True)
                has_cleared = True
        return has_cleared

    async def _look_up(self, tasks: Iterable[str], views: dict[str, TaskView | None]) -> None:
        new = [task for task in dict.fromkeys(tasks) if task not in views]
        answers = await self.lookups.ask_all([partial(LookUpTask, task=task) for task in new])
        views.update(zip(new, [answer.view for answer in answers], strict=True))


def _has_succeeded(call: FailedCall, views: dict[str, TaskView | None]) -> bool:
    view = views[call.task]
    if view is not None and view.read_by and view.state != DONE:
        view = views[view.read_by]
    # A later task may have taken over the idempotency key, and with it the id.
    return view is not None and view.state == DONE and view.accepted_wall_ns <= call.failed_wall_ns
