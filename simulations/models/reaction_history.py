"""Judges reactions by what was written, what handlers did, and what the blackboard came to read as.

It knows nothing of rows, leaders or version vectors, so it serves both the simulator and the
torture runs. Each put has a name of its own as its value, and says which writes its writer had
seen. A version of a key is a set of concurrent writes, so one value may come in several versions:
one more for each write that is concurrent with it.

An attempt that was given up may run late, so only the first start and the first end of a task
count. The only excuse is a write that may have been lost with its writer's disk. A run that has
begun may be superseded only after a read, which can have been stale, and has then handled nothing.

Invariants:
    reaction-unfounded: a handler gets only states that were written and that its reaction selects.
        It never gets one that does not fit its type, or that is beyond the hop limit. All
        attempts of a task get the same state.
    reaction-repeated: no version of a key creates two tasks, and a level creates one for each rise.
        After a dead letter, a further write may create another.
    reaction-went-back: no task is for an older state of its key than an earlier task was.
    reaction-overlap: a task starts after the earlier tasks for its key have ended.
    reaction-stale-read: a handler reads the state that caused it, or a later one.
    reaction-missed: once writes and faults have stopped, the latest state of each key is handled.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import combinations, pairwise, product
from typing import Literal, NamedTuple

import msgspec

State = str | float | None
"""What a key reads as: the name of a put, a level, or None if it is absent."""
Findings = Iterator[tuple[str, str]]


class Rule(NamedTuple):
    """What a reaction has declared. A put that it `rejects` must become a dead letter."""

    name: str
    prefix: str
    deletes: bool = False
    above: float | None = None
    selects: Callable[[str], bool] = lambda _: True
    rejects: Callable[[str], bool] = lambda _: False


class Write(msgspec.Struct):
    """A write that may have happened. A step that is tried again repeats its name.

    Attributes:
        after: The names of writes of this key that its writer had seen. It may leave some out.
        fades: It has a time to live, or decays.
        is_at_risk: Its writer's disk has lost data since.
    """

    key: str
    name: str
    action: Literal["put", "delete", "raise", "lower"]
    time: float
    after: tuple[str, ...] = ()
    fades: bool = False
    is_at_risk: bool = False


class Handling(msgspec.Struct, frozen=True):
    """A handler starts with a state, reads one or ends, or its task dies or is superseded."""

    what: Literal["start", "read", "end", "dead", "superseded"]
    reaction: str
    key: str
    task: str
    state: State = None


class _Task(msgspec.Struct):
    id: str
    started: float
    ended: float = math.inf
    has_run: bool = False
    has_changed: bool = False
    is_dead: bool = False
    is_superseded: bool = False
    state: State = None
    reads: list[State] = []


class _Writes:
    """The causal order of one key's writes."""

    def __init__(self, writes: list[Write], final: State) -> None:
        self.all = writes
        self._before: dict[State, set[State]] = defaultdict(set)
        for write in sorted(writes, key=lambda write: write.time):
            for name in set(write.after) - {write.name}:
                self._before[write.name] |= {name} | self._before[name]
        self.lost = {each.name for each in writes if each.is_at_risk} - self._before[final]
        if sum(each.name == final for each in writes) == 1:
            self.lost -= {final}

    def is_older(self, state: State, than: State, time: float) -> bool:
        """Return whether a state that was seen at this time must be older than a put."""
        if than is None or than in self.lost:
            return False
        older = self._before[than]
        if state is not None:
            return state in older
        return all(each.name in older or each.time > time for each in self.removals())

    def may_be_lost(self, state: State) -> bool:
        """Return whether a state may have come from a write that did not survive."""
        return bool(self.lost) if state is None else state in self.lost

    def removals(self) -> list[Write]:
        """Return the writes that can leave the key absent."""
        return [e for e in self.all if e.action == "delete" or e.fades or e.name in self.lost]

    def versions_of(self, state: State) -> int:
        """Return in how many versions in a row the key can read as this."""
        if state is None:
            return len(self.removals())
        return sum(
            1 + (each.name != state and each.fades) + (each.name in self.lost)
            for each in self.all
            if each.name not in self._before[state]
            and (each.name in self.lost or state not in self._before[each.name])
        )

    def rises(self) -> int:
        """Return how often the key's level can have risen above any one mark."""
        falls = sum(e.action != "raise" or e.fades or e.name in self.lost for e in self.all)
        return min(1 + falls, sum(e.action != "lower" or e.name in self.lost for e in self.all))


class ReactionHistory:
    """Collects a run's writes and handlings, which are told in the order of their times."""

    def __init__(self, rules: Iterable[Rule]) -> None:
        self.writes: dict[str, list[Write]] = defaultdict(list)
        self._rules = {rule.name: rule for rule in rules}
        self._tasks: dict[tuple[str, str], dict[str, _Task]] = defaultdict(dict)
        self._rested: Mapping[str, State] = {}
        self._rested_at = -math.inf

    def wrote(self, write: Write) -> None:
        """Take note of a write."""
        self.writes[write.key].append(write)

    def handled(self, seen: Handling, time: float) -> None:
        """Take note of what a task did."""
        task = self._tasks[seen.reaction, seen.key].setdefault(seen.task, _Task(seen.task, time))
        if seen.what == "start":
            task.has_changed |= task.has_run and task.state != seen.state
            task.has_run, task.state = True, seen.state
        elif seen.what == "read":
            task.reads.append(seen.state)
        elif seen.what == "superseded":
            if task.reads and task.ended == math.inf:
                task.ended, task.is_superseded = time, True
        else:
            task.ended = min(task.ended, time)
            task.is_dead |= seen.what == "dead"

    def rested(self, board: Mapping[str, State], time: float) -> None:
        """Note a state that every peer has had for a while. A level must fire if it rises later."""
        self._rested, self._rested_at = board, time

    def missed(self, board: Mapping[str, State]) -> list[tuple[str, str, str]]:
        """Return the violations that there are if the blackboard stays so and nothing more runs."""
        found = []
        for key, rule in product(self.writes, self._rules.values()):
            state, tasks = board.get(key), list(self._tasks.get((rule.name, key), {}).values())
            if key.startswith(rule.prefix) and self._is_owed(rule, key, state, tasks):
                evidence = f"it reads as {state}, and the last task of {rule.name} is {tasks[-1:]}"
                found.append(("reaction-missed", key, evidence))
        return found

    def _is_owed(self, rule: Rule, key: str, state: State, tasks: list[_Task]) -> bool:
        if tasks and tasks[-1].ended == math.inf:
            return True
        if not _selects(rule, state):
            return False
        tasks = [task for task in tasks if not task.is_superseded]
        if rule.above is not None:
            since = -math.inf if _selects(rule, self._rested.get(key)) else self._rested_at
            return not tasks or tasks[-1].started < since
        writes = _Writes(self.writes[key], state)
        written = min((each.time for each in writes.all if each.name == state), default=0)
        for task in reversed(tasks):
            # If no handler has run, nobody has told what a dead letter was for.
            if task.state == state if task.has_run else task.ended >= written:
                return False
            if not writes.may_be_lost(task.state):
                return True
        return state is not None

    def violations(self, board: Mapping[str, State]) -> Iterator[tuple[str, str, str]]:
        """Yield the invariant, the key and the evidence of everything that must never happen."""
        for (name, key), tasks in self._tasks.items():
            rule, writes = self._rules[name], _Writes(self.writes.get(key, []), board.get(key))
            for check in (_check_causes, _check_counts, _check_order):
                for invariant, evidence in check(rule, writes, list(tasks.values())):
                    yield invariant, key, f"{name} {evidence}"


def _selects(rule: Rule, state: State) -> bool:
    if state is None:
        return rule.deletes
    if isinstance(state, str):
        return rule.selects(state)
    return rule.above is not None and state > rule.above


def _check_causes(rule: Rule, writes: _Writes, tasks: list[_Task]) -> Findings:
    for task in tasks:
        earlier = [e for e in writes.all if e.time <= task.started]
        state = task.state
        if isinstance(state, str):
            earlier = [each for each in earlier if each.name == state and not rule.rejects(state)]
        is_written = any(each.key.startswith(rule.prefix) for each in earlier)
        if not is_written or (task.has_run and not _selects(rule, state)):
            yield "reaction-unfounded", f"got {state} in {task.id}"
        elif task.has_changed:
            yield "reaction-unfounded", f"got {state} in only some attempts of {task.id}"


def _check_counts(rule: Rule, writes: _Writes, tasks: list[_Task]) -> Findings:
    most = sum(1 + each.fades + (each.name in writes.lost) for each in writes.all)
    failures = sum(task.is_dead for task in tasks)
    if len(tasks) > (most if rule.above is None else min(most, writes.rises() + failures)):
        yield "reaction-repeated", f"had the tasks {[each.id for each in tasks]}"
    elif rule.above is None:
        for state, count in Counter(each.state for each in tasks if each.has_run).items():
            if count > max(1, writes.versions_of(state)):
                ids = [each.id for each in tasks if each.has_run and each.state == state]
                yield "reaction-repeated", f"got {state} in {ids}"


def _check_order(rule: Rule, writes: _Writes, tasks: list[_Task]) -> Findings:
    for first, second in pairwise(tasks):
        if second.started < first.ended:
            yield "reaction-overlap", f"started {second.id} before the end of {first.id}"
    ran = [task for task in tasks if task.has_run and rule.above is None]
    for first, second in combinations(ran, 2):
        if writes.is_older(second.state, first.state, second.started):
            yield "reaction-went-back", f"got {second.state} in {second.id}, after {first.state}"
    for task in ran:
        for read in task.reads:
            if writes.is_older(read, task.state, math.inf):
                yield "reaction-stale-read", f"got {task.state} in {task.id}, and read {read}"
