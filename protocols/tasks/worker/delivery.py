"""Keeps results until their leader acknowledges them, and remembers recently acknowledged ones.

Nothing here is stored on disk. If a result is lost with this process, the leader runs the task
again. The kept results are bounded, and the oldest are dropped first.

A leader acknowledges a result only after its commit, which may cross slower lines than the
worker's. So a worker waits longer before it repeats a result above 64 KiB: as long as it would take
at 1 Mbit/s, and up to 8 s in all. Each further pause is twice as long, up to eight times the first.

Invariants:
    results-until-acknowledged: a result is kept and retransmitted until its leader acknowledges it,
        and the recorded count and size match the kept results.
"""

from collections import OrderedDict
from collections.abc import Container

from protocols.machine import SECOND_NS, Now
from protocols.tasks.messages import BATCH_LIMIT, Outcome, Results
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import (
    MESSAGE_BYTES,
    NEVER,
    RECENT_LIMIT,
    RECENT_NS,
    RECENT_VALUE_LIMIT,
    TaskParameters,
)
from protocols.wire import MESSAGE_LIMIT

OUTCOME_BYTES = 96
SLOW_LINE_BYTES_PER_S = 125_000
"""A large result is given the time to be replicated at 1 Mbit/s."""


class _Batch:
    """Results that were sent together and have not been acknowledged yet."""

    __slots__ = ("born", "leader", "next_at", "number", "outcomes", "pause", "size", "waited")

    def __init__(
        self,
        number: int,
        leader: bytes,
        outcomes: tuple[Outcome, ...],
        size: int,
        now: int,
        pause: int,
    ) -> None:
        self.number = number
        self.leader = leader
        self.outcomes = outcomes
        self.size = size
        self.born = now
        self.pause = pause
        self.waited = 0
        self.next_at = now + pause


class Delivery:
    """Sends results, and retransmits them until they are acknowledged."""

    def __init__(self, boot: int, parameters: TaskParameters, outbox: TaskOutbox) -> None:
        self._parameters = parameters
        self._outbox = outbox
        # Numbers keep growing over restarts, so that a late acknowledgement for an earlier process
        # cannot be mistaken for one of this process.
        self._counter = boot << 32
        self._batches: dict[int, _Batch] = {}
        self._count = 0
        self._bytes = 0
        self._again_at = NEVER
        self._undeliverable: list[tuple[bytes, Outcome]] = []
        self._recent: OrderedDict[tuple[bytes, str, int], tuple[Outcome, int]] = OrderedDict()
        """The acknowledged outcomes, with the time at which each was first sent."""

    def send(self, leader: bytes, outcomes: list[Outcome], now: Now) -> None:
        """Send outcomes, in batches that are small enough not to be fragmented."""
        if leader in self._outbox.forsaken:
            self._undeliverable += [(leader, outcome) for outcome in outcomes]
            return
        recent, oldest = self._recent, now.monotonic_ns - RECENT_NS
        while recent and next(iter(recent.values()))[1] <= oldest:
            recent.popitem(last=False)
        batch: list[Outcome] = []
        size = 0
        for outcome in outcomes:
            outcome_size = outcome.size + OUTCOME_BYTES
            if batch and (size + outcome_size > MESSAGE_BYTES or len(batch) >= BATCH_LIMIT):
                self._send_batch(leader, tuple(batch), size, now.monotonic_ns)
                batch, size = [], 0
            batch.append(outcome)
            size += outcome_size
        if batch:
            self._send_batch(leader, tuple(batch), size, now.monotonic_ns)

    def _send_batch(
        self, leader: bytes, outcomes: tuple[Outcome, ...], size: int, now: int
    ) -> None:
        self._counter += 1
        batch = _Batch(self._counter, leader, outcomes, size, now, self._first_pause(size))
        self._batches[batch.number] = batch
        self._count += len(outcomes)
        self._bytes += size
        if batch.next_at < self._again_at:
            self._again_at = batch.next_at
        self._transmit(batch)

    def _first_pause(self, size: int) -> int:
        """Return how long to wait for an acknowledgement before the first retransmission.

        The leader acknowledges after its commit, and a worker cannot see how slow the lines to the
        replicas are. A long message is seldom lost, because the core resumes it.
        """
        first, most = self._parameters.resend_first_ns, self._parameters.resend_most_ns
        if size <= MESSAGE_LIMIT:
            return first
        return min(first + size * SECOND_NS // SLOW_LINE_BYTES_PER_S, most)

    def _next_pause(self, batch: _Batch) -> int:
        """Double the pause, up to the same multiple of the first one for results of every size.

        Copies of a large result at a fixed interval would fill the line that its commit needs.
        """
        first, parameters = self._first_pause(batch.size), self._parameters
        most = first * parameters.resend_most_ns // parameters.resend_first_ns
        return min(batch.pause * 2 or first, most)

    def _transmit(self, batch: _Batch) -> None:
        self._outbox.send(batch.leader, Results(batch.number, batch.outcomes))

    def drop_beyond_limits(self, now: int) -> list[tuple[bytes, Outcome]]:
        """Drop and return the oldest results that exceed the limits on count, size and age.

        The last batch always stays. Results that were meant for revoked leaders are returned too.
        """
        dropped, self._undeliverable = self._undeliverable, []
        oldest = now - self._parameters.results_age_ns
        while self._batches:
            batch = next(iter(self._batches.values()))
            if (
                self._count <= self._parameters.results_kept
                and self._bytes <= self._parameters.results_bytes
                and batch.born > oldest
            ) or len(self._batches) == 1:
                break
            dropped.extend((batch.leader, outcome) for outcome in batch.outcomes)
            self._remove(batch)
        return dropped

    def _remove(self, batch: _Batch) -> None:
        del self._batches[batch.number]
        self._count -= len(batch.outcomes)
        self._bytes -= batch.size

    def forsake(self, leader: bytes) -> list[Outcome]:
        """Drop and return the outcomes for a leader that has been revoked."""
        batches = [batch for batch in self._batches.values() if batch.leader == leader]
        for batch in batches:
            self._remove(batch)
        return [outcome for batch in batches for outcome in batch.outcomes]

    def acknowledged(self, leader: bytes, numbers: tuple[int, ...]) -> list[Outcome]:
        """Remove the batches that a leader has acknowledged, and return their outcomes."""
        done: list[Outcome] = []
        recent = self._recent
        for number in numbers:
            batch = self._batches.get(number)
            if batch is None or batch.leader != leader:
                continue
            self._remove(batch)
            done.extend(batch.outcomes)
            for outcome in batch.outcomes:
                if outcome.size <= RECENT_VALUE_LIMIT:
                    recent[(leader, outcome.task, outcome.attempt)] = (outcome, batch.born)
        while len(self._recent) > RECENT_LIMIT:
            self._recent.popitem(last=False)
        return done

    def forget_acknowledged(self, leader: bytes) -> None:
        """Drop the remembered copies of all results that this leader has already acknowledged.

        They were kept to answer repeated assignments.
        """
        for key in [key for key in self._recent if key[0] == leader]:
            del self._recent[key]

    def forget_tasks(self, leader: bytes, tasks: Container[str]) -> None:
        """Drop the remembered copies of these tasks' results that the leader has acknowledged."""
        for key in [key for key in self._recent if key[0] == leader and key[1] in tasks]:
            del self._recent[key]

    def take_back(self, leader: bytes, attempts: Container[tuple[str, int]]) -> list[Outcome]:
        """Remove and return the unacknowledged results of attempts that a new leader adopts."""
        taken: list[Outcome] = []
        for batch in [each for each in self._batches.values() if each.leader == leader]:
            mine = [each for each in batch.outcomes if (each.task, each.attempt) in attempts]
            taken += mine
            if len(mine) == len(batch.outcomes):
                self._remove(batch)
            elif mine:
                size = sum([outcome.size + OUTCOME_BYTES for outcome in mine])
                others = [
                    each for each in batch.outcomes if (each.task, each.attempt) not in attempts
                ]
                batch.outcomes, batch.size = tuple(others), batch.size - size
                self._count -= len(mine)
                self._bytes -= size
        return taken

    def is_unheeded(self, leader: bytes, for_ns: int) -> bool:
        """Return whether all of a leader's unacknowledged results have been retried this long."""
        batches = self._batches.values()
        return all(batch.waited > for_ns for batch in batches if batch.leader == leader)

    def recent(self, leader: bytes, task: str, attempt: int, now: int) -> Outcome | None:
        """Return the outcome of an attempt whose result was small, and was acknowledged recently.

        An older result is not returned, because its task may have been forgotten, and its key may
        name another task by now.
        """
        found = self._recent.get((leader, task, attempt))
        if found is None or now - found[1] >= min(RECENT_NS, self._parameters.settled_age_ns):
            return None
        return found[0]

    def hurry(self, leader: bytes, now: int) -> None:
        """Retransmit a leader's unacknowledged results now, because it is back or has asked."""
        for batch in self._batches.values():
            if batch.leader == leader:
                batch.pause = batch.waited = 0
                batch.next_at = now
                self._again_at = min(self._again_at, now)

    def wake(self, now: int) -> None:
        """Retransmit the unacknowledged results that are due, and lengthen their next pause."""
        if self._again_at > now:
            return
        least = NEVER
        for batch in self._batches.values():
            if batch.next_at <= now:
                batch.waited += batch.pause
                batch.pause = self._next_pause(batch)
                batch.next_at = now + batch.pause
                self._transmit(batch)
            least = min(least, batch.next_at)
        self._again_at = least

    def deadline(self) -> int:
        """Return when unacknowledged results are next retransmitted, or `NEVER`."""
        return self._again_at if self._batches else NEVER

    def check(self) -> None:
        """Check that the recorded count and size match the kept results."""
        assert self._count == sum(len(b.outcomes) for b in self._batches.values()), (
            "results-until-acknowledged: the count is wrong"
        )
        assert self._bytes == sum(b.size for b in self._batches.values()), (
            "results-until-acknowledged: the bytes are wrong"
        )
