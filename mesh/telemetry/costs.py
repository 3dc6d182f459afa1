"""Breaks a task's latency down into the phases on its critical path.

Each phase lies between two timestamps that one peer, the task's leader, has recorded, so the phases
add up to the total. Time that was spent at another peer is subdivided using the durations which
that peer measured. The remainder is network time. It is split between the request and the reply by
the peers' wall clocks if they agree, and in half otherwise.

A handler that waited for child tasks is traced backwards from its end: first the child that ended
last before it, then the child that ended last before that one started, and so on.
"""

from collections.abc import Iterable, Mapping

import msgspec

from mesh.telemetry.stories import AttemptStory, LotStory, Ran, TaskStory

RECORDING, QUEUEING, AUCTION = "recording", "queueing", "auction"
SENDING, WAITING, HANDING, RUNNING = "sending", "waiting for a slot", "handing over", "running"
RETURNING, PAUSING, ELSEWHERE = "returning", "pausing", "at its peer and on the way"
PUT_AWAY, DELAYED, LIMITED = "put away", "delayed", "waiting for a rate limit"
STEPS = (
    RECORDING, DELAYED, LIMITED, QUEUEING, AUCTION, SENDING, WAITING, HANDING, RUNNING, RETURNING,
    PAUSING, PUT_AWAY, ELSEWHERE,
)  # fmt: skip
MAY_BE_HELD = (QUEUEING, AUCTION, RUNNING, PAUSING, PUT_AWAY, ELSEWHERE)
"""The phases from which time spent in a delay or waiting for a rate limit is split off."""
WITHOUT_MEASURE = ("crashed", "timeout", "cancelled", "lost")
DEPTH_LIMIT = 32
ORDERLY_US = 2_000
"""The microseconds by which a child may seem to end after its parent, due to message latency."""
PLACING_US = 1_000
"""A task that gets its slot this soon after the auction has not waited for it."""


class Step(msgspec.Struct, frozen=True):
    """One phase on a task's critical path, such as queueing or running.

    Attributes:
        step: The name of the phase, which is one of `STEPS`.
        at_us: The start of the phase, in microseconds since the start of the topmost task.
        took_us: The duration of the phase in microseconds.
        task: The id of the task that was in this phase, which may be a child task.
        skill: The name of that task's skill.
        peer: The peer at which the time was spent.
        attempt: The number of the attempt, or 0 for a phase outside any attempt.
        depth: How many calls below the topmost task this task is.
    """

    step: str
    at_us: int
    took_us: int
    task: str
    skill: str
    peer: str
    attempt: int
    depth: int


def whole_us(story: TaskStory) -> int:
    """Returns how many microseconds a task took, or is known to have taken so far."""
    return max(0, _end_of(story) - story.begin_us)


def path(
    story: TaskStory, lots: Mapping[str, LotStory], children: Mapping[str, list[TaskStory]]
) -> list[Step]:
    """Returns the phases on a task's critical path, in order. They add up to `whole_us`."""
    found = _Path(lots, children)
    found.task(story, 0, 0)
    return found.steps


def sums(steps: Iterable[Step]) -> dict[str, int]:
    """Returns the total microseconds of each kind of phase, in lifecycle order, omitting zeros."""
    totals = dict.fromkeys(STEPS, 0)
    for step in steps:
        totals[step.step] += step.took_us
    return {name: total for name, total in totals.items() if total}


def children_of(stories: Iterable[TaskStory]) -> dict[str, list[TaskStory]]:
    """Groups tasks by the id of their parent task, each group in order of start time."""
    found: dict[str, list[TaskStory]] = {}
    for story in sorted(stories, key=lambda story: (story.begin_us, story.task)):
        if story.parent:
            found.setdefault(story.parent, []).append(story)
    return found


def _end_of(story: TaskStory) -> int:
    if story.settled_us:
        return story.settled_us
    ends = [max(attempt.sent_us, attempt.ended_us) for attempt in story.attempts.values()]
    return max([story.begin_us, story.accepted_us, story.seen_us, *ends])


class _Path:
    """Collects steps; `_clock` is where the next one begins."""

    def __init__(
        self, lots: Mapping[str, LotStory], children: Mapping[str, list[TaskStory]]
    ) -> None:
        self.steps: list[Step] = []
        self._lots = lots
        self._children = children
        self._clock = 0
        self._holds: dict[str, list[tuple[int, int, str]]] = {}
        """By task: from where to where on the path it was held back, and by what; in order."""

    def _add(
        self, name: str, took: int, story: TaskStory, peer: str, number: int, depth: int
    ) -> None:
        end = self._clock + took

        def until(moment: int, what: str) -> None:
            part = min(moment, end) - self._clock
            if part > 0:
                step = Step(what, self._clock, part, story.task, story.skill, peer, number, depth)
                self.steps.append(step)
                self._clock += part

        for first, last, hold in self._holds[story.task] if name in MAY_BE_HELD else ():
            until(first, name)
            until(last, hold)
        until(end, name)

    def task(self, story: TaskStory, at: int, depth: int) -> None:
        """All steps of one task, which begins `at` microseconds into the path."""
        self._clock = at
        home = story.leader
        here = story.begin_us
        end = _end_of(story)
        holds = [(here, story.not_before_us, DELAYED)]
        holds += [(first, last, LIMITED) for first, last in sorted(story.limited)]
        self._holds[story.task] = [
            (at + first - here, at + last - here, hold) for first, last, hold in holds
        ]

        def until(moment: int, name: str, number: int = 0) -> None:
            # A wall clock that was set back would make time that there never was.
            nonlocal here
            moment = min(max(moment, here), end)
            self._add(name, moment - here, story, home, number, depth)
            here = moment

        until(story.accepted_us, RECORDING)
        attempts = [story.attempts[number] for number in sorted(story.attempts)]
        idle = QUEUEING
        for attempt in attempts:
            lot = self._lots.get(attempt.lot)
            if lot is not None and here <= lot.cleared_us <= attempt.sent_us:
                until(lot.opened_us, idle)
                until(lot.cleared_us, AUCTION)
                if attempt.placed_us - lot.cleared_us > PLACING_US:
                    until(attempt.placed_us, QUEUEING)
                until(attempt.sent_us, RECORDING)
            else:
                until(attempt.sent_us, idle)
            ended = min(attempt.ended_us or end, end)
            if ended > here:
                taken = min(max(attempt.taken_us, here), ended) if attempt.taken_us else ended
                self._away(story, attempt, here, taken, depth)
                here = taken
                until(ended, RECORDING, attempt.number)
            idle = PUT_AWAY if attempt.status == "away" else PAUSING
        until(end, RECORDING if attempts and story.settled_us else idle)

    def _away(
        self, story: TaskStory, attempt: AttemptStory, sent: int, taken: int, depth: int
    ) -> None:
        """From an attempt's sending to its result, as its peer measured what lies between."""
        ran, number = attempt.ran, attempt.number
        whole = taken - sent
        if ran is None:
            self._add(ELSEWHERE, whole, story, attempt.peer, number, depth)
            return
        there = min(whole, ran.waited_us + ran.held_us)
        travelled = whole - there
        back = taken - ran.told_us
        back = back if 0 <= back <= travelled else travelled // 2
        # A handler that ended with its process had nobody to measure it: it ran until then.
        measured = ran.elapsed_us or (ran.held_us if ran.status in WITHOUT_MEASURE else 0)
        elapsed = min(measured, ran.held_us, there)
        waited = min(ran.waited_us, there - elapsed)
        self._add(SENDING, travelled - back, story, story.leader, number, depth)
        self._add(WAITING, waited, story, ran.writer, number, depth)
        self._add(HANDING, there - waited - elapsed, story, ran.writer, number, depth)
        ended = ran.told_us - self._lag(story, ran, elapsed)
        self._running(story, ran.writer, number, ended, elapsed, depth)
        self._add(RETURNING, back, story, ran.writer, number, depth)

    def _lag(self, story: TaskStory, ran: Ran, elapsed: int) -> int:
        """How long before its peer heard of it a handler had ended, as its children tell.

        None of them can have begun before it did.
        """
        first = ran.told_us - ran.held_us
        begin = ran.told_us - elapsed
        begins = [
            child.begin_us
            for child in self._children.get(story.task, ())
            if first <= child.begin_us < begin and child.settled_us
        ]
        return begin - min(begins, default=begin)

    def _running(
        self, story: TaskStory, peer: str, number: int, end: int, elapsed: int, depth: int
    ) -> None:
        """A handler's time: its own, and that of the children which it waited for."""
        begin = end - elapsed
        cursor = end
        chosen: list[tuple[TaskStory, int, int]] = []
        for child in sorted(
            self._children.get(story.task, ()), key=lambda each: each.settled_us, reverse=True
        ):
            first, last = child.begin_us, child.settled_us
            if not last or first < begin or last > cursor + ORDERLY_US or last <= first:
                continue
            last = min(last, cursor)
            if last > first:
                chosen.append((child, first, last))
                cursor = first
        if depth >= DEPTH_LIMIT:
            chosen = []
        cursor = begin
        for child, first, last in reversed(chosen):
            self._add(RUNNING, first - cursor, story, peer, number, depth)
            before, at = len(self.steps), self._clock
            self.task(child, at, depth + 1)
            self._cut(before, at + last - first)
            cursor = last
        self._add(RUNNING, end - cursor, story, peer, number, depth)

    def _cut(self, before: int, limit: int) -> None:
        """Ends a child's steps where its parent went on: the news was there before its end was."""
        kept: list[Step] = []
        for step in self.steps[before:]:
            took = min(step.took_us, limit - step.at_us)
            if took > 0:
                kept.append(msgspec.structs.replace(step, took_us=took))
        self.steps[before:] = kept
        self._clock = limit
