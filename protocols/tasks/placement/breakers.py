"""Circuit breakers: a peer at which a skill keeps failing gets no such tasks for a while.

There is one breaker for each (skill, version, peer). It has an *error budget*, which is spent when
a window holds at least five faults and these are at least half of its outcomes. The states are:
    closed: The peer is in use. The breaker opens when the budget is spent.
    open: The peer is not invited to bid. After a pause the breaker becomes half-open.
    half-open: One probe task is let through. If it succeeds, the breaker closes. If it ends with a
        fault, the breaker opens for twice as long. After a failure that is not a fault, another
        probe is let through.

A failure may be caused by the task and not by the peer, so failures count as faults only if the
other peers do better with the same skill. If there are too few outcomes to compare with, a crashed
worker process counts as a fault and a failed handler does not. A crash during a probe always
counts.

This follows M. Nygard, "Release It!". The comparison between peers is our addition.

Under standing prices, a failure counts for both the breaker and the agent's record, and an open
breaker bars all of that peer's sellers of the skill.

Invariants:
    breakers-end: a barred peer is tried again after a while, and the number of breakers is bounded.
"""

from collections.abc import Iterator

from protocols.machine import SECOND_NS, Now
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import Part, WorkLists

CLOSED, OPEN, HALF_OPEN = "closed", "open", "half-open"

BREAKERS_LIMIT = 4096
"""The maximum number of breakers. The oldest closed one is evicted first."""
WINDOW_NS = 30 * SECOND_NS
FAULTS_LEAST = 5
"""The error budget is spent at this many faults in a window, if they are half of its outcomes."""
COMPARED_LEAST = 3
"""The minimum number of outcomes at other peers that a comparison needs."""
PAUSE_FIRST_NS = SECOND_NS
PAUSE_MOST_NS = 30 * SECOND_NS
PROBE_NS = 5 * SECOND_NS
"""How long a half-open peer that has been given a slot has to finish its probe."""

Key = tuple[str, str, bytes]
"""The skill, its version and the peer."""


class Breaker:
    """The recent outcomes of one skill at one peer, and whether that peer is given tasks.

    Attributes:
        is_barred: Whether the peer must not be invited to bid.
        until: When an open breaker becomes half-open, or when a probe times out.
        half_since: When it became half-open. An attempt that started earlier is not a probe.
    """

    __slots__ = (
        "_older", "_recent", "_since", "half_since", "is_barred", "key", "pause", "state", "told",
        "until",
    )  # fmt: skip

    def __init__(self, key: Key) -> None:
        self.key = key
        self.state = CLOSED
        self.is_barred = False
        self.told = (CLOSED, False)
        """The state and `is_barred` as they were last reported."""
        self.pause = PAUSE_FIRST_NS
        self.until = NEVER
        self.half_since = 0
        self._recent = [0, 0, 0]
        self._older = [0, 0, 0]
        self._since = 0

    def count(self, kind: int, count: int, now: int) -> None:
        """Count outcomes of one kind: `GOOD`, `FAILED` (a handler) or `ENDED` (a worker crash)."""
        if now - self._since >= WINDOW_NS // 2:
            is_old = now - self._since >= WINDOW_NS
            self._older = [0, 0, 0] if is_old else self._recent
            self._recent = [0, 0, 0]
            self._since = now
        self._recent[kind] = max(0, self._recent[kind] + count)

    def sums(self, now: int) -> tuple[int, int, int]:
        """Return the numbers of successes, handler failures and worker crashes in the window."""
        age = now - self._since
        if age >= WINDOW_NS:
            return 0, 0, 0
        older = self._older if age < WINDOW_NS // 2 else [0, 0, 0]
        good, failed, ended = (a + b for a, b in zip(self._recent, older, strict=True))
        return good, failed, ended

    def forget(self) -> None:
        """Reset this circuit breaker's counts of successes, failures and crashes."""
        self._recent, self._older = [0, 0, 0], [0, 0, 0]


GOOD, FAILED, ENDED = 0, 1, 2


class Breakers(Part):
    """The circuit breakers of one leader.

    Attributes:
        changed: The breakers whose state has changed and has not been reported yet.
    """

    def __init__(self) -> None:
        self._breakers: dict[Key, Breaker] = {}
        self._of_skill: dict[tuple[str, str], dict[Breaker, None]] = {}
        """The breakers by skill and version. Those in one group are compared with each other."""
        self._timed: dict[Breaker, None] = {}
        self.changed: dict[Breaker, None] = {}

    def __iter__(self) -> Iterator[Breaker]:
        return iter(self._breakers.values())

    def state_of(self, key: Key) -> str:
        """Return the state of a breaker, without creating one."""
        breaker = self._breakers.get(key)
        return CLOSED if breaker is None else breaker.state

    def of(self, key: Key) -> Breaker:
        """Return the breaker of a skill at a peer, creating it if necessary."""
        breaker = self._breakers.get(key)
        if breaker is None:
            if len(self._breakers) >= BREAKERS_LIMIT:
                self._forget_one()
            breaker = self._breakers[key] = Breaker(key)
            self._of_skill.setdefault(key[:2], {})[breaker] = None
        return breaker

    def _forget_one(self) -> None:
        closed = (key for key, each in self._breakers.items() if each.state == CLOSED)
        self._forget(next(closed, None) or next(iter(self._breakers)))

    def forget_peer(self, peer: bytes) -> None:
        """Drop the breakers of all skills at a peer."""
        for key in [key for key in self._breakers if key[2] == peer]:
            self._forget(key)

    def _forget(self, key: Key) -> None:
        forgotten = self._breakers.pop(key)
        alike = self._of_skill[key[:2]]
        del alike[forgotten]
        if not alike:
            del self._of_skill[key[:2]]
        if forgotten.state != CLOSED:
            self._close(forgotten)

    # Outcomes.

    def succeeded(self, breaker: Breaker, count: int, now: int) -> None:
        """Record successful attempts, and close the breaker if it is half-open."""
        breaker.count(GOOD, count, now)
        if breaker.state == HALF_OPEN:
            self._close(breaker)

    def failed(self, breaker: Breaker, has_ended: bool, started: int, now: int) -> None:
        """Record a failed attempt, and open the breaker if the peer now has too many faults.

        `has_ended` says that its worker process crashed. If the attempt was a probe and the peer
        is at fault, the breaker opens for twice as long as before.
        """
        breaker.count(ENDED if has_ended else FAILED, 1, now)
        if breaker.state == HALF_OPEN and started >= breaker.half_since:
            if has_ended or self._do_better(breaker, now):
                breaker.pause = min(2 * breaker.pause, PAUSE_MOST_NS)
                self._open(breaker, now)
            else:
                self._half_open(breaker)
        elif breaker.state == CLOSED and self._is_spent(breaker, now):
            self._open(breaker, now)

    def inconclusive(self, breaker: Breaker) -> None:
        """Allow another probe of a half-open peer, after an attempt that did not test it."""
        if breaker.state == HALF_OPEN:
            self._half_open(breaker)

    def excused(self, breaker: Breaker, now: int) -> None:
        """Remove a worker crash from a breaker's count, because the task itself has caused it."""
        breaker.count(ENDED, -1, now)

    def faults(self, breaker: Breaker, now: int) -> tuple[int, int]:
        """Return the number of the peer's faults in the window, and the number of its outcomes."""
        return _judged(breaker.sums(now), self._others(breaker, now))

    def all_faults(self, now: int) -> Iterator[tuple[Breaker, int, int]]:
        """Yield every breaker with the two numbers that `faults` returns for it."""
        for alike in self._of_skill.values():
            sums = [each.sums(now) for each in alike]
            bad, total = sum(each[1] + each[2] for each in sums), sum(map(sum, sums))
            for breaker, own in zip(alike, sums, strict=True):
                others = (bad - own[1] - own[2], total - sum(own))
                yield breaker, *_judged(own, others)

    def _others(self, breaker: Breaker, now: int) -> tuple[int, int]:
        """Return the numbers of failures and of all outcomes at the other peers."""
        bad = total = 0
        for each in self._of_skill.get(breaker.key[:2], ()):
            if each is not breaker:
                good, failed, ended = each.sums(now)
                bad += failed + ended
                total += good + failed + ended
        return bad, total

    def _do_better(self, breaker: Breaker, now: int) -> bool:
        """Return whether the other peers fail in less than half of their attempts."""
        return _judged((0, 1, 0), self._others(breaker, now))[0] > 0

    def _is_spent(self, breaker: Breaker, now: int) -> bool:
        faults, total = self.faults(breaker, now)
        return faults >= FAULTS_LEAST and 2 * faults >= total

    # States.

    def _open(self, breaker: Breaker, now: int) -> None:
        breaker.state = OPEN
        breaker.is_barred = True
        breaker.until = now + breaker.pause
        self._timed[breaker] = None
        self.changed[breaker] = None

    def _close(self, breaker: Breaker) -> None:
        breaker.state = CLOSED
        breaker.is_barred = False
        breaker.until = NEVER
        breaker.pause = PAUSE_FIRST_NS
        breaker.forget()
        self._timed.pop(breaker, None)
        self.changed[breaker] = None

    def probing(self, breaker: Breaker, now: int) -> None:
        """Bar a half-open peer that has been given a slot, until its probe ends or times out."""
        if breaker.state == HALF_OPEN:
            breaker.is_barred = True
            breaker.until = now + PROBE_NS
            self._timed[breaker] = None
            self.changed[breaker] = None

    def wake(self, now: Now) -> None:
        """Make breakers half-open whose pause is over or whose probe has timed out."""
        mono = now.monotonic_ns
        for breaker in [each for each in self._timed if each.until <= mono]:
            if breaker.state == OPEN:
                breaker.half_since = mono
            self._half_open(breaker)

    def _half_open(self, breaker: Breaker) -> None:
        """Allow a probe at the peer."""
        breaker.state = HALF_OPEN
        breaker.is_barred = False
        breaker.until = NEVER
        self._timed.pop(breaker, None)
        self.changed[breaker] = None

    def work_lists(self) -> WorkLists:
        """Return the breakers that are barred for a time."""
        return (self._timed,)

    def deadline(self) -> int:
        """Return when the next open breaker's pause ends or a probe times out, or `NEVER`."""
        if not self._timed:
            return NEVER
        return min(breaker.until for breaker in self._timed)

    def check(self) -> None:
        """Assert that each barred peer will be tried again, and that the breakers are bounded."""
        assert len(self._breakers) <= BREAKERS_LIMIT, "breakers-end: too many"
        grouped = sum(map(len, self._of_skill.values()))
        assert grouped == len(self._breakers), "breakers-end: compared and forgotten"
        for breaker in self._breakers.values():
            is_timed = breaker in self._timed
            assert breaker.is_barred == is_timed, "breakers-end: barred without an end"
            assert (breaker.until < NEVER) == is_timed, "breakers-end: an end that never comes"
            assert breaker.state != CLOSED or not is_timed, "breakers-end: closed, and timed"


def _judged(own: tuple[int, int, int], others: tuple[int, int]) -> tuple[int, int]:
    """Return the number of outcomes that are a peer's fault, and the number of all its outcomes.

    Args:
        own: The successes, handler failures and worker crashes at this peer.
        others: The failures and all outcomes at the other peers.
    """
    good, failed, ended = own
    total = good + failed + ended
    if others[1] < COMPARED_LEAST:
        return ended, total
    # If the other peers fail at least half as often as this one, the tasks are to blame.
    is_worse = (failed + ended) * others[1] > 2 * others[0] * total
    return (failed + ended if is_worse else 0), total
