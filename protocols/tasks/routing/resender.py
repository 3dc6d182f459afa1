"""Sends a request to a leader, repeats it, and knows whether its outcome is in doubt.

Each part that asks leaders for something has a `Resender`. The part builds the messages and reads
the answers. The resender decides when to try, whom to ask, and what a refusal proves.

    What happens                                  The next try is
    no answer comes                               after a pause that doubles (`Pace`)
    data for or from the peer is still moving     later by its lag (`protocols/lags.py`)
    the partition has another leader or term      at once
    a peer redirects                              after `SOON_NS`
    a transient refusal, and the outcome is
        in doubt                                  when the leader says, or after `RETRY_NS`
    any other refusal                             never

A refusal must mean that nothing has happened. But one copy of a write may be refused while another
is carried out, even later. So a refusal is held until every copy of the write has been answered,
for at most `OTHER_ANSWERS_NS`. If one stays unanswered, the outcome is in doubt.

Invariants:
    copies-end-with-request: no copy of a request is remembered after the request has finished.
"""

from collections.abc import Iterator
from typing import Any, Generic, TypeVar

import msgspec

from protocols.lags import LASTS_NS
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.messages import ANY_PARTITION, NOT_HERE
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER
from protocols.tasks.routing.agenda import Agenda
from protocols.tasks.routing.leaders import Leaders

SOON_NS = 50 * MILLISECOND_NS
RETRY_NS = 100 * MILLISECOND_NS
OTHER_ANSWERS_NS = 2 * SECOND_NS
"""How long a refusal waits for the answers to the other copies of a write."""

R = TypeVar("R", bound="Request")


class Pace(msgspec.Struct, frozen=True):
    """How often a request without an answer is repeated.

    Attributes:
        first_ns: The first pause. Each further one is twice as long, up to `most_ns`.
        leaderless_ns: How often to look for a leader while there is none, if not at that pace.
        grid_ns: Times are rounded to multiples of this, so that requests are repeated together.
    """

    first_ns: int
    most_ns: int
    leaderless_ns: int = 0
    grid_ns: int = SOON_NS

    def after(self, pause_ns: int) -> int:
        """Return the pause that follows this one, or the first one after 0."""
        return min(2 * pause_ns, self.most_ns) or self.first_ns


class Copy(Generic[R]):
    """One transmission of a request that its receiver has not answered yet."""

    __slots__ = ("is_write", "peer", "request")

    def __init__(self, request: R, peer: bytes, is_write: bool) -> None:
        self.request = request
        self.peer = peer
        self.is_write = is_write


class Outcome:
    """What is known about the effect of a request, or of several that get one answer together.

    Attributes:
        ends: When the request is given up.
        lag_ns: The longest lag that it has met. Unless it `has_deadline`, `ends` includes that.
        may_have_happened: It may have had an effect, whatever answers are still to come.
        unanswered: Its copies without an answer, by receiver and number.
        refusal: The last refusal, as the sender passed it in, or None.
    """

    __slots__ = ("ends", "has_deadline", "lag_ns", "may_have_happened", "refusal", "unanswered")

    def __init__(
        self, ends: int = NEVER, may_have_happened: bool = False, has_deadline: bool = False
    ) -> None:
        self.ends = ends
        self.has_deadline = has_deadline
        self.lag_ns = 0
        self.may_have_happened = may_have_happened
        self.unanswered: dict[tuple[bytes, int], Copy[Any]] = {}
        self.refusal: Any = None

    @property
    def open_writes(self) -> list[Copy[Any]]:
        """The unanswered copies that may have taken effect, or may still do so."""
        return [copy for copy in self.unanswered.values() if copy.is_write]

    @property
    def is_in_doubt(self) -> bool:
        """Whether it would be wrong to say that nothing has happened."""
        return self.may_have_happened or bool(self.open_writes)

    def has_failed(self, now: int) -> bool:
        """Return whether the request has timed out, or was refused with no write unanswered."""
        return now >= self.ends or (self.refusal is not None and not self.open_writes)


class Request:
    """Base class for a request that is retried until answered. Senders add what they ask.

    Attributes:
        leader: The partition's leader at the last try, or no bytes.
        due: When the next try is.
        overdue_at: When that would be without a lag, or 0 if no lag puts it off.
    """

    __slots__ = ("due", "leader", "outcome", "overdue_at", "pace", "partition", "pause")

    def __init__(self, partition: int, pace: Pace, outcome: Outcome | None = None) -> None:
        self.partition = partition
        self.pace = pace
        self.outcome = outcome or Outcome()
        self.leader = b""
        self.due = self.pause = self.overdue_at = 0

    @property
    def awaited(self) -> tuple[bytes, ...]:
        """The peers from which the answer may come."""
        return (self.leader,)


class Resender(Generic[R]):
    """Schedules the retries of one sender's requests, and tracks their unanswered copies.

    A request is added by its first try, or by `schedule`.

    Attributes:
        due: When to call `due_requests`.
        times: When its requests are due. This is the work list of the part that sends them.
    """

    def __init__(self, leaders: Leaders, outbox: TaskOutbox, local: bytes = b"") -> None:
        """`local` is the peer that takes requests for `ANY_PARTITION`, if one does."""
        self._leaders = leaders
        self._outbox = outbox
        self._local = local
        self._agenda: Agenda[R] = Agenda()
        self._copies: dict[tuple[bytes, int], Copy[R]] = {}
        self.due = NEVER
        self.times = self._agenda.times

    def __len__(self) -> int:
        """Return how many requests are open."""
        return len(self._agenda)

    def __iter__(self) -> Iterator[R]:
        """Iterate over the open requests, oldest first."""
        return iter(self._agenda)

    # When to try.

    def schedule(self, request: R, at: int = 0) -> None:
        """Set the time of the next try, and start again with the shortest pause."""
        request.pause = request.overdue_at = 0
        self._set_due(request, at)

    def await_news(self, request: R, at: int) -> None:
        """Schedule a request to be repeated at `at`, in case a peer's promised report gets lost."""
        self.schedule(request, at)
        request.overdue_at = at

    def hurry(self, request: R, at: int = 0) -> None:
        """Have the next try made by this time at the latest."""
        self._set_due(request, min(request.due, at))

    def set_end(self, request: R, ends: int) -> None:
        """Change when a request is given up."""
        request.outcome.ends = ends
        self._set_due(request, request.due)

    def leaders_changed(self, now: int, partition: int = ANY_PARTITION) -> None:
        """Repeat the requests that have another leader now, and those for this partition."""
        for request in self._agenda:
            if request.partition == partition or request.leader != self.leader_of(request, now):
                self.schedule(request)

    def repeat_all(self) -> None:
        """Repeat at once every request that would be repeated later."""
        for request in self._agenda:
            if request.due != NEVER:
                self.schedule(request)

    def due_requests(self, now: int, most: int | None = None) -> list[R]:
        """Return the requests to try now, and those whose time is up.

        Each stays due until the sender has tried, scheduled or stopped it.
        """
        if self.due > now:
            return []
        due: list[R] = []
        for request in self._agenda.due_items(now, most):
            if self._outbox.lags and self._is_put_off(request, now):
                continue
            if request.outcome.refusal is None or request.outcome.ends <= now:
                due.append(request)
            else:
                self._set_due(request, NEVER)  # It shares its outcome with one that was refused.
        return due

    def allow_for_lag(self, request: R, now: int) -> int:
        """Extend a request's timeout by the lag of its peers' connections, and return the lag."""
        outcome = request.outcome
        lag_ns = max([self._outbox.lags.of(peer, now) for peer in request.awaited])
        if outcome.refusal is not None:
            return 0
        if lag_ns > outcome.lag_ns:
            if outcome.ends < NEVER and not outcome.has_deadline:
                outcome.ends += lag_ns - outcome.lag_ns
            outcome.lag_ns = lag_ns
        return lag_ns

    def _is_put_off(self, request: R, now: int) -> bool:
        """Allow for a request, or its answer, that may still be on its way over a slow line."""
        if not (lag_ns := self.allow_for_lag(request, now)):
            return False
        due = request.due
        if 0 < request.overdue_at <= due <= now:
            due = min(request.overdue_at + lag_ns, now + LASTS_NS)
        self._set_due(request, due)
        return min(due, request.outcome.ends) > now

    def _set_due(self, request: R, at: int) -> None:
        outcome = request.outcome
        request.due = at if outcome.refusal is None else NEVER
        self._agenda.put(request, min(request.due, outcome.ends))
        self.due = self._agenda.due

    # Trying.

    def leader_of(self, request: R, now: int) -> bytes:
        """Return the peer that a request would go to now, or no bytes if none is reachable."""
        if request.partition == ANY_PARTITION and self._local:
            return self._local
        return self._leaders.of(request.partition, now)

    def try_leader(self, request: R, now: int) -> bytes:
        """Begin a try and schedule the next one. Return the leader, or no bytes."""
        request.leader = self.leader_of(request, now)
        if request.leader:
            self.await_answer(request, now)
        else:
            self.await_leader(request, now)
        return request.leader

    def await_answer(self, request: R, now: int) -> None:
        """Schedule the repetition of a request that is being sent."""
        pace = request.pace
        request.pause = pace.after(request.pause)
        grid = min(pace.grid_ns, request.pause)
        request.overdue_at = (now + request.pause + grid // 2) // grid * grid
        self._set_due(request, request.overdue_at)

    def await_leader(self, request: R, now: int) -> None:
        """Schedule the next try of a request that cannot be sent yet."""
        request.leader = b""
        if period := request.pace.leaderless_ns:
            self._set_due(request, (now // period + 1) * period)
        else:
            self.await_answer(request, now)

    def send(
        self, request: R, message: msgspec.Struct, *, is_write: bool = False, prompt: bool = False
    ) -> None:
        """Send the leader an untracked message, for which one answer covers all repetitions."""
        request.outcome.may_have_happened |= is_write
        self._outbox.send(request.leader, message, prompt=prompt)

    def send_copy(
        self, request: R, peer: bytes, number: int, message: msgspec.Struct, *, is_write: bool
    ) -> None:
        """Send one numbered copy of a request, and track it until that copy is answered."""
        key = (peer, number)
        assert key not in self._copies, "each copy has a number of its own"
        self._copies[key] = request.outcome.unanswered[key] = Copy(request, peer, is_write)
        self._outbox.send(peer, message)

    # Answers.

    def asked(self, link: bytes, number: int) -> R | None:
        """Return the request for which a peer owes an answer with this number."""
        copy = self._copies.get((link, number))
        return None if copy is None else copy.request

    def answered(self, link: bytes, number: int, *, is_accepted: bool = False) -> Copy[R] | None:
        """Count an answer and return its copy, or return None if that peer owes no such answer."""
        copy = self._copies.pop((link, number), None)
        if copy is not None:
            outcome = copy.request.outcome
            outcome.may_have_happened |= is_accepted and copy.is_write
            del outcome.unanswered[link, number]
        return copy

    def redirected(self, request: R, link: bytes, verdict: int, now: int) -> None:
        """Try again soon, because a peer has done nothing. Avoid that peer if it does not lead."""
        if verdict == NOT_HERE:
            self._leaders.deny(request.partition, link, now)
        self.schedule(request, now + SOON_NS)

    def refused(self, request: R, refusal: object, now: int, retry_ms: int = -1) -> None:
        """Record a refusal, or retry if it is transient (`retry_ms`) and the outcome in doubt.

        See `Outcome.has_failed` for when a recorded refusal ends the request.
        """
        outcome = request.outcome
        if retry_ms >= 0 and outcome.is_in_doubt:
            self.retry(request, now, retry_ms)
        else:
            outcome.refusal = refusal
            self.set_end(request, min(outcome.ends, now + OTHER_ANSWERS_NS))

    def retry(self, request: R, now: int, retry_ms: int) -> None:
        """Try again after a refusal that is expected to pass."""
        self.schedule(request, now + max(RETRY_NS, retry_ms * MILLISECOND_NS))

    # The end.

    def stop(self, request: R) -> None:
        """Stop repeating a request. Its copies still count for the outcome that it shares."""
        request.due = request.pause = request.overdue_at = 0
        self._agenda.discard(request)
        self.due = self._agenda.due

    def finish(self, request: R) -> None:
        """Stop a request, and ignore all further answers that concern its outcome."""
        self.stop(request)
        unanswered = request.outcome.unanswered
        while unanswered:
            del self._copies[unanswered.popitem()[0]]

    def check(self) -> None:
        """Assert that no copy of a request is remembered after that request has finished."""
        copies = {key for request in self._agenda for key in request.outcome.unanswered}
        assert copies == self._copies.keys(), "copies-end-with-request: a copy of no request"


def why_in_doubt(refusal: str) -> str:
    """Return the text that a request's outcome is unknown, although one try was refused.

    The reason is that another try has got no answer, and may have taken effect.
    """
    return f"one try got no answer, and another was refused: {refusal}"
