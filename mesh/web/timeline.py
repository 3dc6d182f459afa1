"""Lays a run out as lanes on a time axis, which show work, waits and the critical path.

A task's stretches are those of `mesh why`. While a call, a question or a sleep of its own is open
it counts as waiting. The critical path is followed backwards from a task's end: the call or step
that ended last, then the one that ended last before this one began.

The steps of a framework's run stand below its agents, nodes and tools, as their annotations say.

A run's timeline is a table with bars in its cells, not a chart on a canvas. Keyboards, screen
readers and touch scrolling therefore work without extra code, and a chart library of 1.1 MB is not
loaded.
"""

import bisect
import math
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from mesh.local.values.step_summaries import GRAPH, MODEL, lane_id
from mesh.telemetry import costs
from mesh.telemetry.step_titles import NOUNS, state_of, title_of
from mesh.telemetry.stories import MICROS, TaskStory, from_view

WORKING, WAITING, FAILED = "working", "waiting", "failed"
BAD_ENDS = ("failed", "timeout", "crashed", "lost", "rejected", "spent")
NEVER_BEGUN = ("refused", "returned")
STEP_KINDS = {
    "begin": WORKING,
    "note": WORKING,
    "sleep": WAITING,
    "ask": WAITING,
    "receive": WAITING,
    "acquire": WAITING,
}
"""The kinds of steps that get a lane, and whether each counts as working or as waiting."""
FOLDED_FROM_S = 1.0
"""A gap in which nobody works is folded where it is longer than this, and than half of all work."""
FOLD_SHARE = 0.12
"""The width of a folded gap, as a share of the total working time."""
TICK_STEPS_MS = (
    1, 2, 5, 10, 20, 50, 100, 200, 500,
    *(seconds * 1000 for seconds in (1, 2, 5, 10, 15, 30)),
    *(minutes * 60_000 for minutes in (1, 2, 5, 10, 15, 30)),
    *(hours * 3_600_000 for hours in (1, 2, 3, 6, 12)),
    *(days * 86_400_000 for days in (1, 2, 5, 10, 20, 50, 100, 1000)),
)  # fmt: skip
"""The round distances between two ticks of the axis."""
GROUP = "#group"
"""The prefix that replaces a step's place in the key of a lane that is not a step: an agent, a
graph or a stopped request."""
_OPERATION = re.compile(r"(.*)#op([0-9]{1,4})", re.DOTALL)
Span = tuple[float, float]


class Stretch(msgspec.Struct):
    """A segment of a lane, in seconds since 1970. `attempt` is 0 outside of attempts."""

    begin: float
    end: float
    kind: str
    what: str
    attempt: int = 0
    peer: str = ""


class Lane(msgspec.Struct):
    """One row of the timeline: a task, a step, or an operation or agent from an annotation.

    Its `tokens` and `usd` include those of the lanes below it in the same task.
    """

    key: str
    task: str
    name: str
    state: str
    begin: float
    end: float
    stretches: list[Stretch] = []
    below: list["Lane"] = []
    peers: list[str] = []
    is_critical: bool = False
    kind: str = ""
    tokens: int = 0
    usd: float = 0

    def spent(self, *kinds: str) -> float:
        """Returns the total seconds of this lane's stretches of the given kinds."""
        return sum(each.end - each.begin for each in self.stretches if each.kind in kinds)

    def walk(self, closed: Collection[str] = (), depth: int = 0) -> Iterator[tuple["Lane", int]]:
        """Yields this lane and those below it with their depths, except below `closed` lanes."""
        yield self, depth
        for lane in () if self.key in closed else self.below:
            yield from lane.walk(closed, depth + 1)


def tree_of(
    top: str,
    tasks: Mapping[str, Mapping[str, Any]],
    logged: Mapping[str, TaskStory],
    now: float,
    *,
    with_internal: bool = False,
    stopped: Sequence[Mapping[str, Any]] = (),
) -> Lane:
    """Builds a run's tree of lanes from its `tasks`, as ``why`` gives them, and its peers' logs."""
    children: dict[str, list[str]] = {}
    for key, task in tasks.items():
        if key != top:  # a task with a key may have been accepted for another run
            children.setdefault(task["parent"] if task["parent"] in tasks else top, []).append(key)

    def lane_of(key: str, depth: int) -> Lane:
        task = tasks[key]
        begin = task["accepted"] or now
        end = max(begin, task["settled"] or now)
        lane = Lane(key, key, task["skill"].rpartition("@")[0], task["state"], begin, end)
        lane.peers = list(dict.fromkeys(attempt["peer"] for attempt in task["history"]))
        if depth < costs.DEPTH_LIMIT:
            lane.below = [lane_of(child, depth + 1) for child in children.get(key, ())]
        steps = list(_steps(task, end))
        # A timeout runs beside whatever it limits, which may be work.
        timeouts = {_key(task, step) for step in task["journal"] if step.get("role") == "timeout"}
        waits = [it for it in steps if it.stretches[0].kind == WAITING and it.key not in timeouts]
        awaited = _union((each.begin, each.end) for each in (*lane.below, *waits))
        lane.stretches = _joined(_stretches(from_view(task, logged.get(key)), end, awaited))
        unrecorded = [each for each in stopped if each["task"] == key]
        _Nesting(task, lane).arrange(steps, unrecorded, with_internal=with_internal)
        return lane

    root = lane_of(top, 0)
    _mark_critical(root)
    return root


class _Nesting:
    """Puts the steps and the children of one task below the agents, nodes and tools around them."""

    def __init__(self, task: Mapping[str, Any], top: Lane) -> None:
        self._task, self._top = task, top
        self._groups: dict[tuple[str, ...], Lane] = {}
        self._by_id: dict[int, list[Lane]] = {}
        self._offsets: dict[int, float] = {}
        """For each attempt's clock, the offset to the leader's clock, estimated from the step that
        arrived soonest."""
        for step in task["journal"]:
            for operation in step.get("operations", ()):
                clock, reading = operation["clock"]
                offset = operation["begun"] - reading
                self._offsets[clock] = min(offset, self._offsets.get(clock, offset))

    def arrange(
        self, steps: list[Lane], stopped: Sequence[Mapping[str, Any]], *, with_internal: bool
    ) -> None:
        lanes, self._top.below = {it.key: it for it in (*self._top.below, *steps)}, []
        journal = self._task["journal"]
        for step in journal:
            if "scope" in step and (lane := lanes.pop(_key(self._task, step), None)):
                self._add_annotated(step, lane, with_internal=with_internal)
        recorded = [each["clock"] for step in journal for each in step.get("operations", ())]
        for operation in stopped:
            if operation["clock"] not in recorded:
                self._add_stopped(operation)
        for step in journal:
            if lane := lanes.pop(step.get("task") or _key(self._task, step), None):
                self._around(step["place"], lane.begin).below.append(lane)
        self._top.below += lanes.values()
        self._complete(self._top)

    def _add_annotated(self, step: Mapping[str, Any], lane: Lane, *, with_internal: bool) -> None:
        own = [each for each in step["operations"] if each["own"]]
        is_explained = lane.state == "done" or (lane.state == "failed" and own and own[-1]["error"])
        # The step of `Model.ask` has that name, and is nothing but its request.
        is_covered = step["label"] == MODEL and own
        is_shown = with_internal or not (is_explained and (is_internal(step) or is_covered))
        if is_shown:
            self._group(step["scope"], lane.begin).below.append(lane)
        for number, operation in enumerate(step["operations"]):
            clock, reading = operation["clock"]
            # What a fork has inherited took none of its time.
            at = reading + self._offsets[clock]
            begin, end = (max(self._top.begin, it) for it in (at, at + operation["seconds"]))
            shown = self._group(operation["scope"], begin)
            if operation["kind"] == MODEL or shown is self._top:
                above = lane if is_shown and not step["internal"] else shown
                shown = Lane("", lane.task, operation["name"], "", begin, end, kind=MODEL)
                above.below.append(shown)
            error = operation["error"]
            shown.key, shown.state = f"{lane.key}#op{number}", "failed" if error else "done"
            shown.tokens = (operation["input_tokens"] or 0) + (operation["output_tokens"] or 0)
            shown.usd = operation["usd"] or 0
            kind = FAILED if error else WORKING
            shown.stretches.append(Stretch(begin, end, kind, error or shown.kind))

    def _add_stopped(self, operation: Mapping[str, Any]) -> None:
        begin = max(self._top.begin, operation["begun"])
        end, lane = begin + operation["seconds"], self._group(operation["scope"], begin)
        if operation["kind"] == MODEL or lane is self._top:
            key = lane_key(lane.task, f"{GROUP}{lane_id(repr(operation['clock']))}")
            lane.below.append(Lane(key, lane.task, operation["name"], "", begin, end, kind=MODEL))
            lane = lane.below[-1]
        lane.state = lane.state or "cancelled"  # A later attempt may have finished the tool's call.
        lane.tokens += (operation["input_tokens"] or 0) + (operation["output_tokens"] or 0)
        lane.usd += operation["usd"] or 0
        lane.stretches.append(Stretch(begin, end, WORKING, "stopped"))

    def _group(self, scope: Sequence[Mapping[str, Any]], begin: float) -> Lane:
        lane, path = self._top, tuple[str, ...]()
        for each in scope:
            path = (*path, f"{each['id']} {each['name']}")
            if path not in self._groups:
                key = lane_key(lane.task, f"{GROUP}{lane_id(repr(path))}")
                new = Lane(key, lane.task, each["name"], "", begin, begin, kind=each["kind"])
                lane.below.append(self._groups.setdefault(path, new))
                self._by_id.setdefault(each["id"], []).append(new)
            lane = self._groups[path]
        return lane

    def _around(self, place: str, begin: float) -> Lane:
        """Returns the innermost group of a step without an annotation, such as a question."""
        while self._by_id and (place := place.rpartition(".")[0]):
            if groups := self._by_id.get(lane_id(f"{place}.")):  # Handoffs make several.
                return next((it for it in reversed(groups) if it.begin <= begin), groups[0])
        return self._top

    def _complete(self, lane: Lane) -> None:
        for each in lane.below:
            if each.task == lane.task:
                self._complete(each)
                lane.tokens, lane.usd = lane.tokens + each.tokens, lane.usd + each.usd
        lane.below.sort(key=lambda each: (each.begin, each.key))
        if not lane.kind:
            return
        inside = [stretch for each in lane.below for stretch in each.stretches]
        spans = [(it.begin, it.end) for it in lane.stretches]
        spans += [(it.begin, it.end) for it in lane.below]
        lane.begin, lane.end = min(spans)[0], max(end for _, end in spans)
        if not lane.stretches:
            lane.state = max(lane.below, key=lambda each: each.end).state
            at = lane.begin
            for first, last in _union((it.begin, it.end) for it in inside if it.kind != WAITING):
                lane.stretches += [Stretch(at, first, WAITING, WAITING)]
                lane.stretches += [Stretch(first, at := last, WORKING, lane.kind)]
            lane.stretches = _joined([*lane.stretches, Stretch(at, lane.end, WAITING, WAITING)])


def is_internal(step: Mapping[str, Any]) -> bool:
    """Whether an integration has added a step, rather than the user's code.

    A reading of the clock in a graph, but outside its nodes, can only be the integration's.
    """
    around = [each["kind"] for each in step.get("scope", ())]
    return bool(step.get("internal")) or (step["label"] == "now" and around[-1:] == [GRAPH])


def operation_at(place: str) -> tuple[str, int | None]:
    """Splits the place in a lane's key into that of a step, and the number of its operation."""
    found = _OPERATION.fullmatch(place)
    return (found[1], int(found[2])) if found else (place, None)


def _steps(task: Mapping[str, Any], end: float) -> Iterator[Lane]:
    pauses: dict[str, list[Span]] = {}
    for step in task["journal"]:
        if step.get("role") == "retry" and step["begun"]:
            pause = (step["begun"], step["ended"] or end)
            pauses.setdefault(step["place"].rpartition("#")[0], []).append(pause)
    for step in task["journal"]:
        # The child of a call that a fork has inherited is not a part of this run.
        is_inherited = step["kind"] == "call" and not (step.get("task") or step.get("withdrawn"))
        if (kind := WORKING if is_inherited else STEP_KINDS.get(step["kind"])) and step["begun"]:
            span = (step["begun"], max(step["begun"], step["ended"] or end))
            yield Lane(
                _key(task, step), task["task"], title_of(step), state_of(step), *span,
                _tries(step, kind, span, pauses.get(step["place"], ())),
                peers=[step["by"]] if step["by"] else [],
            )  # fmt: skip


def _tries(step: Mapping[str, Any], kind: str, span: Span, pauses: Iterable[Span]) -> list[Stretch]:
    """Divides a step at the pauses before its retries, each of which follows a failed try."""
    (at, end), found = span, []
    for first, last in sorted(pauses):
        if at < last and first < end:
            found.append(Stretch(at, at := max(at, first), FAILED, FAILED))
            found.append(Stretch(at, at := min(last, end), WAITING, WAITING))
    if kind == WORKING and state_of(step) == "failed":
        return [*found, Stretch(at, end, FAILED, FAILED)]
    return [*found, Stretch(at, end, kind, NOUNS.get(step["kind"], step["kind"]))]


def lane_key(task: str, place: str) -> str:
    """The key of the lane of a step, or of its task's own lane if `place` is empty."""
    return f"{task}/{place}" if place else task


def _key(task: Mapping[str, Any], step: Mapping[str, Any]) -> str:
    return lane_key(task["task"], step["place"])


def _stretches(story: TaskStory, end: float, awaited: Sequence[Span]) -> Iterator[Stretch]:
    story.settled_us = round(end * MICROS)
    for step in costs.path(story, {}, {}):
        at = (story.begin_us + step.at_us) / MICROS
        until = at + step.took_us / MICROS
        status = story.attempts[step.attempt].status if step.attempt else ""
        if step.step not in (costs.RUNNING, costs.ELSEWHERE) or status in NEVER_BEGUN:
            is_named = step.step in (costs.DELAYED, costs.LIMITED)
            yield Stretch(at, until, WAITING, step.step if is_named else WAITING)
            continue
        kind, what = (FAILED, status) if status in BAD_ENDS else (WORKING, WORKING)
        for first, last in awaited:
            if first < until and last > at:
                yield Stretch(at, first, kind, what, step.attempt, step.peer)
                yield Stretch(max(at, first), min(last, until), WAITING, WAITING)
                at = last
        yield Stretch(at, until, kind, what, step.attempt, step.peer)


def _joined(stretches: Iterable[Stretch]) -> list[Stretch]:
    found: list[Stretch] = []
    for each in stretches:
        if each.end <= each.begin:
            continue
        if found and (found[-1].what, found[-1].attempt) == (each.what, each.attempt):
            found[-1].end = each.end
        else:
            found.append(each)
    return found


def _union(spans: Iterable[Span]) -> list[Span]:
    found: list[Span] = []
    for begin, end in sorted(spans):
        if found and begin <= found[-1][1]:
            found[-1] = (found[-1][0], max(end, found[-1][1]))
        else:
            found.append((begin, end))
    return found


def _mark_critical(lane: Lane) -> None:
    lane.is_critical = True
    cursor = lane.end
    for each in sorted(lane.below, key=lambda each: (-each.end, each.begin)):
        if each.end <= cursor and each.state != "withdrawn":
            _mark_critical(each)
            cursor = each.begin


class Axis:
    """Maps times to positions from 0 to 100. `folds` are the idle gaps that it shortens."""

    def __init__(self, root: Lane, is_folded: bool) -> None:
        lanes = [lane for lane, _ in root.walk()]
        begin = min(lane.begin for lane in lanes)
        end = max(begin + 1e-3, *(lane.end for lane in lanes))
        busy = _union(
            (each.begin, each.end)
            for lane in lanes
            for each in lane.stretches
            if each.kind != WAITING
        )
        work = sum(last - first for first, last in busy)
        edges = [begin, *(edge for span in busy for edge in span), end]
        gaps = zip(edges[::2], edges[1::2], strict=True) if is_folded and work else ()
        self.folds = [gap for gap in gaps if gap[1] - gap[0] > max(FOLDED_FROM_S, work / 2)]
        self._times = [begin, *(edge for gap in self.folds for edge in gap), end]
        places = [0.0]
        for index, time in enumerate(self._times[1:]):
            places.append(
                places[-1] + (work * FOLD_SHARE if index % 2 else time - self._times[index])
            )
        self._drawn_s = places[-1]
        self._places = [100 * place / places[-1] for place in places]

    def place(self, time: float) -> float:
        """Returns the position on the axis of a time in seconds since 1970."""
        return round(_interpolated(time, self._times, self._places), 3)

    def ticks(self, most: int) -> dict[int, float]:
        """Returns the positions of up to `most` round times, by their ms since the start."""
        least_ms, begin = 1000 * self._drawn_s / most, self._times[0]
        step = next((each for each in TICK_STEPS_MS if each >= least_ms), TICK_STEPS_MS[-1])
        ticks: dict[int, float] = {}
        free = 0.0
        for first, last in zip(self._times[::2], self._times[1::2], strict=True):
            start = math.ceil(1000 * (first - begin) / step) * step
            for elapsed_ms in range(start, round(1000 * (last - begin)) + 1, step):
                place = self.place(begin + elapsed_ms / 1000)
                # Across a fold, two round times may be closer than their labels are wide.
                if free <= place < 100 - 50 / most:
                    ticks[elapsed_ms], free = place, place + 99 / most
        return ticks


def _interpolated(x: float, xs: Sequence[float], ys: Sequence[float]) -> float:
    at = min(max(bisect.bisect_right(xs, x), 1), len(xs) - 1)
    share = (x - xs[at - 1]) / (xs[at] - xs[at - 1]) if xs[at] > xs[at - 1] else 1
    return ys[at - 1] + share * (ys[at] - ys[at - 1])
