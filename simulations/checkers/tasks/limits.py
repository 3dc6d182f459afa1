"""Concurrency and rate limits hold, judged by when handlers worked and what clients were told.

A host that is cut off or paused may go on with an attempt that the mesh has given up. So work
counts only for tasks that ended with a result, and only until that result can have been produced.
The result of an attempt that was given up as lost may still be accepted, but its permit may have
been passed on by then.

Invariants:
    within-concurrency: no more tasks of a customer are in progress at once than its limit allows.
        A workflow is in progress while it is suspended or retried, too.
    no-permit-leaks: after the faults, each customer can use its whole limit.
    starts-within-rate: of a customer's tasks that were submitted since any moment, no more have
        started than its rate allows for that time.
"""

from itertools import accumulate

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.events import AttemptsFailed, TasksSettled
from protocols.tasks.state.task import LOST
from simulations.workloads.limits import CONCURRENCY, FETCH, RATE, SETTLE, WINDOW_S, LimitedWork
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

Span = tuple[int, int]
CLOCKS_APART_NS = 2 * SECOND_NS
"""A failover to a leader whose clock is ahead shortens one window by the difference."""


class LimitsHold:
    """Collects the times at which the handlers of limited skills worked."""

    hears = (LimitedWork, TasksSettled, AttemptsFailed)

    def __init__(self) -> None:
        self._work: dict[str, list[tuple[int, LimitedWork]]] = {}
        self._done: set[str] = set()
        self._lost: dict[tuple[str, int], int] = {}
        """When attempts were given up."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Take note of work, of results and of lost attempts."""
        if isinstance(event, LimitedWork):
            if event.task not in self._done:
                self._work.setdefault(event.task, []).append((world.now, event))
        elif isinstance(event, TasksSettled) and self._work:
            self._done.update(each.task for each in event.settled if each.state == "done")
        elif isinstance(event, AttemptsFailed):
            self._lost |= {each[:2]: world.now for each in event.attempts if each[2] == LOST}

    def finish(self, world: World) -> None:
        """Judge each limit."""
        spans: dict[tuple[str, str, bool], list[Span]] = {}
        for task, work in self._work.items():
            if task in self._done and (span := _span_of(work, self._lost)):
                first = work[0][1]
                spans.setdefault((first.skill, first.customer, first.is_audit), []).append(span)
        for (skill, customer, is_audit), mine in spans.items():
            if skill == FETCH:
                _check_rate(world, customer, mine)
                continue
            edges = sorted([(start, 1) for start, _ in mine] + [(end, -1) for _, end in mine])
            peak = max(accumulate(change for _, change in edges))
            text = f"{peak} tasks of {skill} for {customer} at once, of {CONCURRENCY}"
            if peak > CONCURRENCY:
                raise Violation(f"within-concurrency: {text}")
            if is_audit and peak < len(mine):
                raise Violation(f"no-permit-leaks: only {text}")
            if peak == CONCURRENCY and not is_audit:
                world.coverage["a concurrency limit is reached"] += 1


def _span_of(work: list[tuple[int, LimitedWork]], lost: dict[tuple[str, int], int]) -> Span | None:
    """Return a time in which a task that has a result held a permit, or had its turn."""
    ends = [(at, each.attempt) for at, each in work if not each.is_start]
    if work[0][1].skill == FETCH:
        return work[0][1].sent_ns, work[0][0]
    if work[0][1].skill == SETTLE:
        return work[0][0], ends[0][0]
    # Among several attempts that finished, the hosts do not know which were given up.
    if len(ends) > 1 or any(each.attempt > ends[0][1] for _, each in work):
        return None
    end, attempt = ends[0]
    start = next(at for at, each in work if each.attempt == attempt)
    end = min(end, lost.get((work[0][1].task, attempt), end))
    return (start, end) if start <= end else None


def _check_rate(world: World, customer: str, spans: list[Span]) -> None:
    for since, _ in spans:
        for before, start in enumerate(sorted(start for sent, start in spans if sent >= since)):
            if start - since + CLOCKS_APART_NS < before // RATE * WINDOW_S * SECOND_NS:
                took_ms = (start - since) // MILLISECOND_NS
                raise Violation(f"starts-within-rate: {before + 1} for {customer} in {took_ms} ms")
    world.coverage["a rate limit is checked"] += len(spans) > RATE
