"""Takes a request to the leader of a partition, and repeats it until it is answered.

`handlers/partition_handlers.py` is the leader's side. A write that fails while its outcome is in
doubt ends as `OutcomeUnknown`. Every other refusal means that nothing has happened.

Invariants:
    request-ends-once: a request to a leader is answered once, and then nothing of it is left here.
"""

from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.commands import AskLeader
from protocols.tasks.context import ClientContext
from protocols.tasks.events import LeaderAnswered
from protocols.tasks.messages import BODY_BYTES, LeaderAnswer, LeaderRequest, Redirect
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.requests.submissions import UNAVAILABLE
from protocols.tasks.routing.resender import (
    RETRY_NS,
    Outcome,
    Pace,
    Request,
    Resender,
    why_in_doubt,
)

OUTCOME_UNKNOWN = "OutcomeUnknown"
REQUESTS_LIMIT, REQUESTS_BYTES = 8192, 256 * 1024 * 1024
"""The requests that wait for leaders, and their bytes."""


class _Request(Request):
    """A request that has not ended."""

    __slots__ = ("command",)

    def __init__(self, command: AskLeader, pace: Pace, ends: int) -> None:
        super().__init__(command.partition, pace, Outcome(ends))
        self.command = command


class LeaderRequests(Part):
    """Sends clients' requests to partitions' leaders, and retries until an answer or timeout."""

    def __init__(self, context: ClientContext) -> None:
        self._parameters = parameters = context.parameters
        self._leaders = context.leaders
        self._outbox = context.outbox
        self._pace = Pace(parameters.resend_first_ns, parameters.resend_most_ns, RETRY_NS)
        self._resender: Resender[_Request] = Resender(context.leaders, context.outbox)
        self._bytes = 0

    def ask(self, command: AskLeader, now: int) -> None:
        """Send a request to its partition's leader. A `LeaderAnswered` event follows.

        Raises:
            Refused: TooLarge or Busy.
        """
        size = len(command.body)
        if size > BODY_BYTES:
            text = (
                f"a request of {size_text(size, BODY_BYTES)} is over the limit of "
                f"{size_text(BODY_BYTES)}; send less at once"
            )
            raise Refused("TooLarge", text)
        if len(self._resender) >= REQUESTS_LIMIT or self._bytes + size > REQUESTS_BYTES:
            raise Refused(
                "Busy",
                "too many requests are waiting for the leaders of their partitions",
                RETRY_NS,
            )
        wait_ns = command.wait_ms * MILLISECOND_NS or self._parameters.unavailable_ns
        self._bytes += size
        self._advance(_Request(command, self._pace, now + wait_ns), now)

    def answered(self, link: bytes, message: LeaderAnswer | Redirect, now: int) -> None:
        """Handle a leader's answer or redirect: report the result, or try the request again."""
        copy = self._resender.answered(link, message.request)
        if copy is None:
            return
        if isinstance(message, Redirect):
            self._resender.redirected(copy.request, link, message.partition, now)
        elif message.refusal:
            self._resender.refused(copy.request, message, now, message.retry_ms)
        else:
            self._end(copy.request, message)
            return
        self._advance(copy.request, now)

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Repeat the requests that have another leader now, or whose partition has a new term."""
        self._resender.leaders_changed(now.monotonic_ns, partition)

    def wake(self, now: Now) -> None:
        """Repeat or give up the requests that are due."""
        mono = now.monotonic_ns
        for request in self._resender.due_requests(mono):
            self._advance(request, mono)

    def work_lists(self) -> WorkLists:
        """Return the open requests."""
        return (self._resender.times,)

    def deadline(self) -> int:
        """Return when the next unanswered request is repeated or given up."""
        return self._resender.due

    def check(self) -> None:
        """Assert that no copy and no counted bytes are left of requests that were answered."""
        self._resender.check()
        size = sum(len(request.command.body) for request in self._resender)
        assert size == self._bytes, "request-ends-once: bytes"

    def _advance(self, request: _Request, now: int) -> None:
        if request.outcome.has_failed(now):
            self._end(request, self._failure(request))
        elif request.due <= now and (leader := self._resender.try_leader(request, now)):
            command, number = request.command, self._outbox.next_request()
            message = LeaderRequest(number, command.partition, command.body)
            self._resender.send_copy(request, leader, number, message, is_write=command.is_write)

    def _failure(self, request: _Request) -> LeaderAnswer:
        refusal: LeaderAnswer | None = request.outcome.refusal
        why = self._leaders.why_unavailable(request.partition)
        if request.outcome.is_in_doubt:
            if refusal is not None:
                why = why_in_doubt(refusal.message)
            text = f"the request may or may not have taken effect, because {why}"
            return LeaderAnswer(0, refusal=OUTCOME_UNKNOWN, message=text)
        text = f"nothing was changed, because {why}" if request.command.is_write else why
        return refusal or LeaderAnswer(0, b"", UNAVAILABLE, text, RETRY_NS // MILLISECOND_NS)

    def _end(self, request: _Request, answer: LeaderAnswer) -> None:
        self._resender.finish(request)
        self._bytes -= len(request.command.body)
        self._outbox.emit(LeaderAnswered(request.command.request, answer))
