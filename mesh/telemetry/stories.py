"""Builds the timeline (story) of each task from the events that several peers logged about it.

Invariants: a story is told in microseconds of its leader's wall clock; what
another peer measured enters as a duration, never as a time. The first
acceptance counts: a key used again names a task that is there already.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar

import msgspec

from mesh.telemetry.reading import Event, LoggedEvent

STORIES_LIMIT = 50_000
"""The maximum number of tasks that are tracked. The oldest are dropped first."""
LOTS_LIMIT = 10_000
WAITS_LIMIT = 1_000
"""The maximum number of rate limit waits that are kept for one task. Later ones are dropped."""
PUT_AWAY = ("away", "anew")
MICROS = 1_000_000


class Ran(msgspec.Struct):
    """The durations of one attempt, as measured by the peer that ran it.

    Attributes:
        writer: The name of the peer that ran the attempt.
        status: How the attempt ended, such as ``ok``.
        told_us: When that peer logged the end, in microseconds since 1970 by its own clock.
        waited_us: The microseconds that the attempt waited for a free slot.
        held_us: The microseconds that the attempt was with the worker.
        elapsed_us: The microseconds that the handler ran.
    """

    writer: str
    status: str
    told_us: int
    waited_us: int
    held_us: int
    elapsed_us: int


class AttemptStory(msgspec.Struct):
    """The timeline of one attempt at a task. Times are in microseconds since 1970.

    Attributes:
        number: The number of the attempt, starting at 1.
        peer: The peer to which the attempt was sent.
        lot: The id of the auction that chose this peer.
        sent_us: When the task's leader sent the attempt.
        ended_us: When the attempt ended, or 0 while it is in progress.
        status: How the attempt ended, such as ``ok`` or ``timeout``.
        message: The error message, if the attempt failed.
        ran: The durations that the peer measured, or None if they are not known.
    """

    number: int
    peer: str
    lot: str
    sent_us: int
    ended_us: int = 0
    taken_us: int = 0
    """When the leader received the result, before writing it to disk, or 0 if unknown."""
    status: str = ""
    message: str = ""
    ran: Ran | None = None
    placed_us: int = 0
    """When the leader gave it a slot, before writing that to disk, or 0 if unknown."""


class TaskStory(msgspec.Struct):
    """The timeline of one task, built from the peers' events.

    Times are in microseconds since 1970. A time is 0 if it is unknown or has not come yet.

    Attributes:
        task: The task's id.
        skill: The name of the task's skill.
        trace: The id of the trace that the task belongs to.
        span: The id of the caller's span, or "".
        parent: The id of the task that submitted this task, or "".
        accepted_us: When the task was accepted.
        settled_us: When the task ended.
        state: The task's last known state.
        error: The error with which the task ended, or "".
        attempts: The timeline of each attempt, by its number.
        tracestate: The W3C ``tracestate`` of the trace.
        target_ms: The skill's latency target in milliseconds, or 0 if it has none.
    """

    task: str
    skill: str
    trace: str
    span: str
    parent: str
    leader: str
    """The peer that accepted the task. After a failover, another peer may lead it."""
    accepted_us: int
    asked_us: int = 0
    """When the leader received the task, before writing it to disk, or 0 if unknown."""
    settled_us: int = 0
    state: str = "accepted"
    error: str = ""
    attempts: dict[int, AttemptStory] = {}
    is_sampled: bool = True
    """Whether the caller that started the trace asked for its spans to be exported."""
    tracestate: str = ""
    submitted_by: str = ""
    not_before_us: int = 0
    """The earliest time at which a delayed task may start."""
    limited: list[tuple[int, int]] = []
    """The start and the end of each wait for a rate limit."""
    target_ms: int = 0
    took_us: int = 0
    """The latency, in microseconds, that the leader compared with `target_ms`."""
    seen_us: int = 0
    """When its leader last said that it had not ended, or 0 if that is unknown."""

    @property
    def begin_us(self) -> int:
        """The earliest known time of the task, in microseconds since 1970."""
        return self.asked_us or self.accepted_us


class LotStory(msgspec.Struct):
    """The timeline of one auction (a lot), in which peers bid to run tasks of a skill.

    Attributes:
        lot: The auction's id.
        skill: The name of the skill.
        opened_us: When the auction opened, in microseconds since 1970 by the auctioneer's clock.
        cleared_us: When its winners were determined, by the same clock.
        awarded: The number of slots that were awarded.
        units: The number of slots that were requested.
        bids: The number of bids.
        trace: The id of the trace that the auction belongs to, or "".
    """

    lot: str
    skill: str
    opened_us: int
    cleared_us: int
    awarded: int
    units: int
    bids: int
    trace: str
    first_used_us: int = 0
    """When the first attempt was sent to one of its slots, or 0 if that is unknown."""


class Stories:
    """Builds task and auction timelines from all peers' events, given roughly in time order.

    Args:
        wanted: A function that says whether to track the task with an id. None tracks all tasks.
        limit: The maximum number of tasks to keep. The oldest are dropped first.
    """

    def __init__(
        self, wanted: Callable[[str], bool] | None = None, limit: int = STORIES_LIMIT
    ) -> None:
        self._wanted = wanted
        self._limit = limit
        self.tasks: OrderedDict[str, TaskStory] = OrderedDict()
        self.lots: OrderedDict[str, LotStory] = OrderedDict()
        self._early: OrderedDict[tuple[str, int], Ran] = OrderedDict()

    def take(self, entry: LoggedEvent) -> None:
        """Adds an event to the timelines. Unrelated and malformed events are ignored."""
        take = self._TAKEN.get(entry.event["event"])
        if take is None:
            return
        try:
            take(self, entry.writer, round(entry.time * MICROS), entry.event)
        except (KeyError, TypeError, ValueError, AttributeError):
            # A line of another release, or written by hand: no reason to tell nothing at all.
            return

    def _accepted(self, writer: str, at: int, event: Event) -> None:
        for task in event["tasks"]:
            if task in self.tasks or (self._wanted is not None and not self._wanted(task)):
                continue
            self.tasks[task] = TaskStory(
                task,
                event["skill"],
                event["trace"],
                event.get("span", ""),
                event.get("parent", ""),
                writer,
                at,
                is_sampled=event.get("sampled", True),
                submitted_by=event.get("submitted_by", ""),
                tracestate=event.get("tracestate", ""),
            )
            while len(self.tasks) > self._limit:
                self.tasks.popitem(last=False)

    def _started(self, writer: str, at: int, event: Event) -> None:
        if (lot := self.lots.get(event["lot"])) is not None:
            lot.first_used_us = lot.first_used_us or at
        for task, number in zip(event["tasks"], event["attempts"], strict=True):
            story = self.tasks.get(task)
            if story is None:
                continue
            story.state = "running"
            ran = self._early.pop((task, number), None)
            attempt = AttemptStory(number, event["peer"], event["lot"], at, ran=ran)
            if lot is not None and lot.first_used_us < at:
                attempt.placed_us = at  # It has waited for a slot that another task had.
            _end_put_away(attempt)
            story.attempts[number] = attempt

    def _ran(self, writer: str, at: int, event: Event) -> None:
        columns = ("tasks", "attempts", "statuses", "waited_us", "held_us", "elapsed_us")
        for task, number, status, waited, held, elapsed in zip(
            *(event[column] for column in columns), strict=True
        ):
            if self._wanted is not None and not self._wanted(task):
                continue
            ran = Ran(writer, status, at, int(waited), int(held), int(elapsed))
            story = self.tasks.get(task)
            attempt = story.attempts.get(number) if story is not None else None
            if attempt is not None:
                attempt.ran = ran
                _end_put_away(attempt)
            else:
                # By a clock that is behind, or of a task that is told of later.
                self._early[(task, number)] = ran
                while len(self._early) > LOTS_LIMIT:
                    self._early.popitem(last=False)

    def _failed(self, writer: str, at: int, event: Event) -> None:
        for row in event["attempts"]:
            story = self.tasks.get(row["task"])
            attempt = story.attempts.get(row["attempt"]) if story is not None else None
            if story is None or attempt is None:
                continue
            attempt.ended_us, attempt.status = at, row["status"]
            attempt.message = row["message"]
            if row["retried"]:
                story.state = "waiting"

    def _settled(self, writer: str, at: int, event: Event) -> None:
        for row in event["tasks"]:
            story = self.tasks.get(row["task"])
            if story is None or story.settled_us:
                continue
            story.settled_us, story.state = at, row["state"]
            story.error = row.get("error", "")
            if story.attempts:
                last = story.attempts[max(story.attempts)]
                if not last.ended_us:
                    last.ended_us = at
                    last.status = "ok" if row["state"] == "done" else row["state"]

    def _timed(self, writer: str, at: int, event: Event) -> None:
        for row in event["tasks"]:
            story = self.tasks.get(row["task"])
            if story is not None:
                story.target_ms, story.took_us = int(row["target_ms"]), int(row["took_us"])
                story.not_before_us = row["not_before_wall_ns"] // 1000

    def _limited(self, writer: str, at: int, event: Event) -> None:
        story = self.tasks.get(event["task"])
        if story is not None and len(story.limited) < WAITS_LIMIT:
            story.limited.append((at - int(event["waited_ms"]) * 1000, at))

    def _redriven(self, writer: str, at: int, event: Event) -> None:
        for task in event["tasks"]:
            story = self.tasks.get(task)
            if story is not None:
                story.settled_us, story.state, story.error = 0, "accepted", ""

    def _cleared(self, writer: str, at: int, event: Event) -> None:
        self.lots[event["lot"]] = LotStory(
            event["lot"],
            event["skill"],
            event["opened_wall_ns"] // 1000,
            event["cleared_wall_ns"] // 1000,
            event["awarded"],
            event["units"],
            len(event["bids"]),
            event["trace"],
        )
        while len(self.lots) > LOTS_LIMIT:
            self.lots.popitem(last=False)

    _TAKEN: ClassVar[dict[str, Callable[["Stories", str, int, Event], None]]] = {
        "tasks.accepted": _accepted,
        "tasks.attempts-started": _started,
        "tasks.attempts-ran": _ran,
        "tasks.attempts-failed": _failed,
        "tasks.limited": _limited,
        "tasks.timed": _timed,
        "tasks.redriven": _redriven,
        "tasks.settled": _settled,
        "auction.lot-cleared": _cleared,
    }


def _end_put_away(attempt: AttemptStory) -> None:
    """The end of an attempt at a workflow that waits, or began anew, is told by its peer alone."""
    ran = attempt.ran
    if ran is not None and ran.status in PUT_AWAY:
        attempt.ended_us, attempt.status = max(attempt.sent_us, ran.told_us), ran.status


class Family:
    """An index of which trace each task belongs to, and which task submitted it."""

    def __init__(self) -> None:
        self._trace_of: dict[str, str] = {}
        self._parent_of: dict[str, str] = {}

    def take(self, entry: LoggedEvent) -> None:
        """Indexes the tasks of a ``tasks.accepted`` event. Other events are ignored."""
        event = entry.event
        if event["event"] != "tasks.accepted":
            return
        for task in event.get("tasks", ()):
            if task not in self._trace_of:
                self._trace_of[task] = event.get("trace", "")
                self._parent_of[task] = event.get("parent", "")

    def traces(self, prefix: str) -> list[str]:
        """Returns the sorted trace ids that start with `prefix`."""
        return sorted({trace for trace in self._trace_of.values() if trace.startswith(prefix)})

    def tasks(self, prefix: str) -> list[str]:
        """Returns the sorted task ids that start with `prefix`."""
        return sorted(task for task in self._trace_of if task.startswith(prefix))

    def trace_of(self, task: str) -> str:
        """Returns the id of a task's trace, or "" if the task is not known."""
        return self._trace_of.get(task, "")

    def of_trace(self, trace: str) -> set[str]:
        """Returns the ids of all tasks in a trace."""
        return {task for task, each in self._trace_of.items() if each == trace}

    def below(self, roots: Iterable[str]) -> set[str]:
        """Returns the ids of the given tasks and of all their descendants."""
        children: dict[str, list[str]] = {}
        for task, parent in self._parent_of.items():
            children.setdefault(parent, []).append(task)
        found: set[str] = set()
        waiting = list(roots)
        while waiting:
            task = waiting.pop()
            if task not in found:
                found.add(task)
                waiting += children.get(task, ())
        return found


def from_view(view: Mapping[str, Any], logged: TaskStory | None) -> TaskStory:
    """Builds a task's timeline from its leader's reply to `mesh why`, refined by logged events.

    The leader reports when it received a task or a result, and the events report when that was on
    disk. If the events were rotated away, `logged` is None and the time between the two is unknown.
    """
    asked = _micros(view["accepted"])
    story = TaskStory(
        view["task"],
        view["skill"].partition("@")[0],
        (view["trace"] or "")[3:35],
        "",
        view["parent"] or "",
        view["custodian"] if logged is None else logged.leader,
        max(asked, logged.accepted_us if logged is not None else 0),
        asked_us=asked,
        settled_us=_micros(view["settled"]),
        state=view["state"],
        not_before_us=_micros(view.get("not_before")),
        limited=[] if logged is None else logged.limited,
    )
    if logged is not None and logged.settled_us and story.settled_us:
        story.settled_us = max(story.settled_us, logged.settled_us)
    for row in view["history"]:
        taken = _micros(row["ended"])
        attempt = AttemptStory(
            row["attempt"],
            row["peer"],
            row["lot"] or "",
            _micros(row["started"]),
            ended_us=taken,
            taken_us=taken,
            status=row["status"],
            message=row["message"],
            placed_us=_micros(row["started"]),
        )
        seen = logged.attempts.get(attempt.number) if logged is not None else None
        if seen is not None:
            attempt.sent_us = max(attempt.sent_us, seen.sent_us)
            attempt.ended_us = max(taken, seen.ended_us) if taken else 0
            attempt.ran = seen.ran
        story.attempts[attempt.number] = attempt
    return story


def lots_from_view(view: Mapping[str, Any]) -> dict[str, LotStory]:
    """Returns the auctions of a task by their id, from its leader's reply to `mesh why`."""
    return {
        row["lot"]: LotStory(
            row["lot"],
            row["skill"].partition("@")[0],
            _micros(row["opened"]),
            _micros(row["cleared"]),
            row["awarded"],
            row["units"],
            len(row["bids"]),
            "",
        )
        for row in view["lots"]
    }


def _micros(seconds: float | None) -> int:
    return round(seconds * MICROS) if seconds else 0
