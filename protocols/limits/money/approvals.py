"""Has another partition ask people for more budget for voters and chains, and brings their answer.

A question of its own would move a voter's task into a partition, which costs its vote its
independence, and each voter would ask one. So would each run of a chain under a run's budget. Their
leader therefore sends `ApprovalWanted` to the partition of a *host*, which asks as it would itself:

    a run's budget    the run that has the budget, until it has ended
    any other         the task that holds the vote
    without that      the question itself, as a task without a parent

The request is repeated until people have answered, and the receiver keeps nothing but the question.
So a failover or a restart loses nothing.
"""

from msgspec.structs import replace

from protocols.limits.messages import ApprovalTold, ApprovalWanted
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.resender import Pace, Request, Resender

PACE = Pace(500 * MILLISECOND_NS, 2 * SECOND_NS)
KEPT_NS = 25 * SECOND_NS
"""A request is dropped once no reservation has needed it for this long. Each looks every 10 s."""


class _Asking(Request):
    """A request for one question, the id that it has without a parent, and people's answer."""

    def __init__(self, message: ApprovalWanted, own_id: str) -> None:
        super().__init__(message.partition, PACE)
        self.message = message
        self.own_id = own_id
        self.is_approved: bool | None = None
        self.until = 0


class Approvals(Part):
    """Sends a leader's requests for approvals, and keeps the answers while they are needed."""

    def __init__(self, context: LeaderContext) -> None:
        self._leaders = context.leaders
        self._outbox = context.outbox
        self._resender: Resender[_Asking] = Resender(context.leaders, context.outbox)
        self._asking: dict[str, _Asking] = {}

    def verdict(self, message: ApprovalWanted, own_id: str, now: Now) -> bool | None:
        """Return whether people have approved, or None while they are being asked.

        `own_id` is the host to turn to if the partition does not have the message's. If it is
        empty, that counts as a refusal.
        """
        if (asking := self._asking.get(message.name)) is None:
            asking = self._asking[message.name] = _Asking(message, own_id)
            self._resender.schedule(asking)
        asking.until = now.monotonic_ns + KEPT_NS
        return asking.is_approved

    def told(self, link: bytes, told: ApprovalTold) -> bool:
        """Take a partition's answer to a request, and return whether it is people's verdict."""
        asking = self._asking.get(told.name)
        if asking is None or link != asking.leader or asking.is_approved is not None:
            return False
        if told.verdict in ("yes", "no") or (told.verdict == "unknown" and not asking.own_id):
            asking.is_approved = told.verdict == "yes"
            return True
        if told.verdict == "elsewhere":
            asking.partition = told.partition
        else:
            asking.partition = self._leaders.partition_of(asking.own_id)
            asking.message = replace(asking.message, host=asking.own_id)
        self._resender.hurry(asking)
        return False

    def send(self, now: Now) -> None:
        """Repeat the requests that are due, and drop those that no reservation needs any more."""
        for asking in self._resender.due_requests(now.monotonic_ns):
            if asking.until <= now.monotonic_ns:
                self._resender.finish(self._asking.pop(asking.message.name))
            elif asking.is_approved is not None:
                self._resender.schedule(asking, asking.until)
            elif leader := self._resender.try_leader(asking, now.monotonic_ns):
                self._outbox.send(leader, replace(asking.message, partition=asking.partition))

    def work_lists(self) -> WorkLists:
        """Return the requests to repeat."""
        return (self._resender.times,)

    def deadline(self) -> int:
        """Return when a request is next repeated or dropped."""
        return self._resender.due
