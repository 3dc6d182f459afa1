"""Takes a request to the leader of a partition, and repeats it until it is answered.

`leader_answers.py` is the leader's side. Each copy of a request has a number of its own, so this
peer knows which copies are unanswered. A refusal must mean that nothing has happened. So a write
that fails while a copy is unanswered ends as `OutcomeUnknown`: that copy may have taken effect, or
may still do so.

Invariants:
    request-ends-once: a request to a leader is answered once, and then nothing of it is left here.
"""

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS
from protocols.tasks.commands import AskLeader
from protocols.tasks.events import LeaderAnswered
from protocols.tasks.leaders import Leaders
from protocols.tasks.messages import NOT_HERE, LeaderAnswer, LeaderRequest, Redirect
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.requests.submissions import OTHER_ANSWERS_NS, RETRY_NS, SOON_NS, UNAVAILABLE

OUTCOME_UNKNOWN = "OutcomeUnknown"
REQUESTS_LIMIT, REQUESTS_BYTES = 8192, 256 * 1024 * 1024
"""The requests that wait for leaders, and their bytes."""
BODY_BYTES = 8 * 1024 * 1024


class _Request:
    """A request that has not ended.

    Attributes:
        unanswered: The receivers and numbers of its copies that have no answer.
        refusal: A leader's refusal, while the answers to other copies are awaited.
    """

    __slots__ = ("command", "due", "ends", "leader", "pause", "refusal", "unanswered")

    def __init__(self, command: AskLeader, ends: int) -> None:
        self.command = command
        self.ends = ends
        self.leader = b""
        self.due = self.pause = 0
        self.unanswered: list[tuple[bytes, int]] = []
        self.refusal: LeaderAnswer | None = None

    @property
    def is_in_doubt(self) -> bool:
        return self.command.is_write and bool(self.unanswered)


class LeaderRequests:
    """The requests of this peer's clients that wait for the leaders of partitions."""

    def __init__(self, parameters: TaskParameters, leaders: Leaders, outbox: TaskOutbox) -> None:
        self._parameters = parameters
        self._leaders = leaders
        self._outbox = outbox
        self._requests: dict[_Request, None] = {}
        self._by_copy: dict[tuple[bytes, int], _Request] = {}
        self._bytes = 0
        self._due = NEVER

    def ask(self, command: AskLeader, now: int) -> None:
        """Start a request.

        Raises:
            Refused: TooLarge or Busy.
        """
        size = len(command.body)
        if size > BODY_BYTES:
            text = f"a request of {size} bytes is over the limit of {BODY_BYTES}; send less at once"
            raise Refused("TooLarge", text)
        if len(self._requests) >= REQUESTS_LIMIT or self._bytes + size > REQUESTS_BYTES:
            raise Refused(
                "Busy",
                "too many requests are waiting for the leaders of their partitions",
                RETRY_NS,
            )
        wait_ns = command.wait_ms * MILLISECOND_NS or self._parameters.unavailable_ns
        request = _Request(command, now + wait_ns)
        self._requests[request] = None
        self._bytes += size
        self._advance(request, now)

    def answered(self, link: bytes, message: LeaderAnswer | Redirect, now: int) -> None:
        """Take the answer to one copy."""
        request = self._by_copy.pop((link, message.request), None)
        if request is None:
            return
        request.unanswered.remove((link, message.request))
        if isinstance(message, Redirect):
            if message.partition == NOT_HERE:
                self._leaders.deny(request.command.partition, link, now)
            request.due, request.pause = now + SOON_NS, 0
        elif not message.refusal:
            self._end(request, message)
            return
        elif message.retry_ms >= 0 and request.is_in_doubt:
            request.due, request.pause = now + max(RETRY_NS, message.retry_ms * MILLISECOND_NS), 0
        else:
            request.refusal, request.ends = message, min(request.ends, now + OTHER_ANSWERS_NS)
        self._advance(request, now)

    def leaders_changed(self, partition: int, now: int) -> None:
        """Repeat the requests that have another leader now, or whose partition has a new term."""
        for request in self._requests:
            asked = request.command.partition
            if asked == partition or request.leader != self._leaders.of(asked, now):
                request.due = request.pause = self._due = 0

    def wake(self, now: int) -> None:
        """Repeat or give up the requests that are due."""
        if self._due <= now:
            self._due = NEVER
            for request in tuple(self._requests):
                self._advance(request, now)

    def deadline(self) -> int:
        """Return when to call `wake`."""
        return self._due if self._requests else NEVER

    def check(self) -> None:
        """Check the invariant in the module docstring."""
        copies = sum(len(request.unanswered) for request in self._requests)
        assert copies == len(self._by_copy), "request-ends-once: a copy of no request"
        size = sum(len(request.command.body) for request in self._requests)
        assert size == self._bytes, "request-ends-once: bytes"

    def _advance(self, request: _Request, now: int) -> None:
        if now >= request.ends or (request.refusal is not None and not request.is_in_doubt):
            self._end(request, self._failure(request))
            return
        if request.refusal is not None:
            request.due = NEVER
        elif request.due <= now:
            self._send(request, now)
        self._due = min(self._due, request.due, request.ends)

    def _send(self, request: _Request, now: int) -> None:
        command, parameters = request.command, self._parameters
        request.leader = leader = self._leaders.of(command.partition, now)
        if leader:
            pause = min(2 * request.pause, parameters.resend_most_ns)
            request.pause = pause or parameters.resend_first_ns
            number = self._outbox.next_request()
            request.unanswered.append((leader, number))
            self._by_copy[leader, number] = request
            self._outbox.send(leader, LeaderRequest(number, command.partition, command.body))
        # The time is rounded up, so that many requests share one pass of `wake`.
        request.due = ((now + request.pause) // RETRY_NS + 1) * RETRY_NS

    def _failure(self, request: _Request) -> LeaderAnswer:
        refusal, why = request.refusal, self._leaders.why_unavailable(request.command.partition)
        if request.is_in_doubt:
            if refusal is not None:
                why = f"one try got no answer, and another was refused: {refusal.message}"
            text = f"the request may or may not have taken effect, because {why}"
            return LeaderAnswer(0, refusal=OUTCOME_UNKNOWN, message=text)
        text = f"nothing was changed, because {why}" if request.command.is_write else why
        return refusal or LeaderAnswer(0, b"", UNAVAILABLE, text, RETRY_NS // MILLISECOND_NS)

    def _end(self, request: _Request, answer: LeaderAnswer) -> None:
        del self._requests[request]
        self._bytes -= len(request.command.body)
        for copy in request.unanswered:
            del self._by_copy[copy]
        self._outbox.emit(LeaderAnswered(request.command.request, answer))
