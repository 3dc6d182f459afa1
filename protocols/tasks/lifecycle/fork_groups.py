"""Decides which run undoes the work that a fork shares with its original: the last one to stop.

A run and its forks form a *group*, which is a tree in one row of their partition. So no decision
needs another member to be in memory, or to be retained at all. Two members share a step if every
fork on the path between them has inherited it, or if both have made a call with the same key.

A member *holds* its steps until its undo steps are due or it ends without a result. One that has
succeeded or continued as new holds them for good. When its undo steps are due, a member *claims*
the shared steps that no other holds or has claimed, and its worker is told to leave the rest.

Invariants:
    shared-undone-once: at most one member has claimed a shared step.
    undone-is-not-held: no member holds an inherited step that another has claimed.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.redrive_plan import has_undo_left, may_have_undone
from protocols.tasks.messages import CALL, DONE, NIL, OPEN, UNDO
from protocols.tasks.parts import Part
from protocols.tasks.records import StepSnapshot
from protocols.tasks.rows import tables
from protocols.tasks.state.steps import Steps, is_undo
from protocols.tasks.state.task import UNFINISHED, Task, steps_of
from protocols.tasks.stored.reading import peek
from protocols.wire import encode

GROUPS = b"F/"
MEMBERS_LIMIT = 128
SHARED_LIMIT = 65_536
"""How many steps the forks of one group may have inherited in all."""
KEYED_LIMIT = 256
"""How many of a member's calls with a key are compared with those of the other members. A run with
more gets a warning when its undo steps are due."""
MARK_BYTES = 8
SWEEP_NS, SWEPT_AT_ONCE = 60 * SECOND_NS, 16
UNGROUPED = (
    "the mesh has no record of what this fork shares with its original, so the undo steps of "
    "either run also undo the shared work"
)
UNDONE_FROM_ABOVE = "its inherited work may be undone, or have been, by the undo steps of task "


class Member(msgspec.Struct, frozen=True, array_like=True):
    """A run in a fork group. Its sets of steps are stored as concatenated digests.

    Attributes:
        original: The number of the earlier member from which it has `inherited` steps.
    """

    task: str
    holds: bool
    original: int = 0
    inherited: bytes = b""
    claimed: bytes = b""


class Group(NamedTuple):
    """A run and its forks. `number` is the index of the member for which the group was read."""

    name: str
    members: list[Member]
    number: int


_members_decoder = msgspec.msgpack.Decoder(list[Member])


class ForkGroups(Part):
    """Tracks which steps runs share with their forks, so that shared work is undone only once."""

    def __init__(self, context: LeaderContext, outcomes: Outcomes) -> None:
        self._tasks = context.store.tasks
        self._partitions = context.partitions
        self._outcomes = outcomes
        self._sweep_at = 0
        self._swept_to: dict[int, bytes] = {}

    # Forking.

    def plan(
        self, original: Task, fork: str, inherited: list[StepSnapshot], now: Now
    ) -> Group | None:
        """Return the record of a run and its forks with a new fork added, without storing it.

        The record (group) decides which run may undo shared steps. Return None if none is needed.

        Raises:
            Refused: NotForkable, or TooLarge.
        """
        steps = steps_of(original)
        is_due = UNDO in steps.by_place and UNDO not in steps.open
        undoer = original.id if is_due and _may_undo(original) else ""
        if inherited and (undoer := undoer or self.undoer_of(original, inherited)):
            raise Refused(
                "NotForkable",
                f"the undo steps of task {undoer} are due or have run, so a fork would count "
                "undone work as done: fork it from its first step, or submit it as a new task",
            )
        keyed = _keyed(steps)
        if not (inherited or keyed):
            return None
        # A run that has succeeded never changes, so each of its forks can have a group of its own.
        group = None if original.state == DONE else self._read(original)
        if group is None:
            holds = original.state in (*UNFINISHED, DONE) and original.ending is None
            first = Member(original.id, holds, claimed=b"".join(keyed if undoer else ()))
            group = Group(f"{fork}/{now.wall_ns}", [first], 0)
        group.members.append(Member(fork, True, group.number, b"".join(_marked(inherited))))
        shared = sum([len(each.inherited) for each in group.members]) // MARK_BYTES
        if len(group.members) <= MEMBERS_LIMIT and shared <= SHARED_LIMIT:
            return group
        if UNDO not in steps.by_place:
            return None
        raise Refused(
            "TooLarge",
            f"a run with undo steps that has not succeeded can have {MEMBERS_LIMIT - 1} forks, "
            f"with {SHARED_LIMIT} inherited steps in all: submit it as a new task",
        )

    def add(self, group: Group | None, original: Task, fork: Task, now: Now) -> None:
        """Store the record of a run and its forks from `plan`, once the fork has its history."""
        steps, announced = steps_of(fork), steps_of(original).by_place.get(UNDO)
        if steps.by_place:
            self._outcomes.warn(fork, self._undoers_above(original), now)
        if group is None:
            if announced is not None and steps.by_place:
                self._outcomes.warn(fork, (UNGROUPED,), now)
            return
        self._write(fork, group)
        if announced is not None and steps.by_place:
            # It may be the last to stop even before its first attempt.
            steps.put(
                StepSnapshot(UNDO, announced.kind, announced.label, OPEN, begun_wall_ns=now.wall_ns)
            )
        self._outcomes.update(fork, now, fork_group=(group.name, len(group.members) - 1))
        if original.state != DONE:
            self._outcomes.update(original, now, fork_group=(group.name, group.number))

    def _undoers_above(self, original: Task) -> list[str]:
        """Warn of the nearest caller with undo steps, which may be for any work below it."""
        led, above = self._partitions.by_number[original.partition], original.envelope.parent
        for _ in range(original.envelope.depth):
            if self._has_step(original, above, UNDO):
                return [f"{UNDONE_FROM_ABOVE}{above}, for which it was done: fork that run instead"]
            peeked = None if above in self._tasks else peek(led, above)
            if (caller := self._tasks.get(above) if peeked is None else peeked.task) is None:
                break
            above = caller.envelope.parent
        return [it for it in steps_of(original).status.warnings if it.startswith(UNDONE_FROM_ABOVE)]

    # Stopping, and going on.

    def claim(self, task: Task, now: Now) -> msgspec.Raw:
        """Let a run whose undo steps are due claim the shared steps that no other run needs.

        Returns:
            The value of its step `UNDO`: the places of the steps that it must not undo, and the
            ids of the runs that hold them or have claimed them.
        """
        steps, group = steps_of(task), self._read(task)
        if group is None:
            if steps.ended and steps.by_place[steps.ended[0]].is_inherited:
                self._outcomes.warn(task, (UNGROUPED,), now)
            return NIL
        places, keyed = _marked(steps.by_place.values()), _keyed(steps)
        if sum(map(_is_keyed_call, steps.by_place.values())) > len(keyed):
            text = (
                f"only its first {KEYED_LIMIT} calls with a key were compared with its forks', so "
                "it may undo work that they share: check their results"
            )
            self._outcomes.warn(task, (text,), now)
        shared, left, others = set(keyed), set[bytes](), list[str]()
        for other, common in _relatives(group, set(places)):
            theirs = common.union(keyed) & _split(other.claimed)
            if other.holds:
                unsure = [mark for mark in keyed if mark not in left]
                theirs = common.union(
                    m for m in unsure if self._has_step(task, other.task, keyed[m])
                )
            shared |= common
            left |= theirs
            others += [other.task] * bool(theirs)
        self._change(task, group, holds=False, claimed=b"".join(sorted(shared - left)))
        return msgspec.Raw(encode(([places[mark] for mark in places if mark in left], others)))

    def stopped(self, task: Task) -> None:
        """Record that a run has ended without a result, so its forks or original may undo steps.

        The run no longer needs the steps that it shares with them. It keeps its claims to undo
        such steps only if it may have used them.
        """
        if (group := self._read(task)) is not None:
            claimed = group.members[group.number].claimed if _may_undo(task) else b""
            self._change(task, group, holds=False, claimed=claimed)

    def redriven(self, task: Task) -> None:
        """Protect a redriven run's shared steps again from being undone by its forks or original.

        Nothing changes if the run was redriven only to finish its undo steps.
        """
        if task.ending is None and (group := self._read(task)) is not None:
            self._change(task, group, holds=True, claimed=b"")

    def undoer_of(self, task: Task, steps: Iterable[StepSnapshot]) -> str:
        """Return the id of a related run that has claimed one of these steps for undoing, or ""."""
        if (group := self._read(task)) is None or not any(each.claimed for each in group.members):
            return ""
        marks = set(_marked(steps))
        keyed = marks.intersection(_keyed(steps_of(task)))
        found = _relatives(group, marks)
        return next((it.task for it, common in found if (common | keyed) & _split(it.claimed)), "")

    def calls_by_key(self, task: Task, places: list[str], now: Now) -> None:
        """Warn a run if its keyed calls reuse results that a related run may have undone."""
        if (group := self._read(task)) is None:
            return
        marks = {_mark(place, is_done=True) for place in places}
        for other in group.members:
            if marks & _split(other.claimed):
                warning = (
                    f"a call with a key got the result that task {other.task} got, whose undo "
                    "steps may have undone that work: use a new key after an undo"
                )
                self._outcomes.warn(task, (warning,), now)

    # Rows.

    def wake(self, now: Now) -> None:
        """Periodically check a few records of forked runs, and delete those with no run left."""
        if now.monotonic_ns < self._sweep_at:
            return
        self._sweep_at, partitions = now.monotonic_ns + SWEEP_NS, self._partitions
        for number, led in partitions.by_number.items():
            start = self._swept_to.pop(number, GROUPS)
            for key, value in led.rows.scan(start, tables.end_of(GROUPS), SWEPT_AT_ONCE):
                self._swept_to[number] = key + b"\0"
                if not any(partitions.has(each.task, number) for each in _members_in(value)):
                    partitions.change(number).rows.changes[key] = None

    def _has_step(self, task: Task, other: str, place: str) -> bool:
        key = tables.step_key(tables.prefix_of(other), place, is_letter=False)
        return self._partitions.by_number[task.partition].rows.get(key) is not None

    def _read(self, task: Task) -> Group | None:
        joined = None if task.steps is None else task.steps.status.fork_group
        if joined is None or (led := self._partitions.by_number.get(task.partition)) is None:
            return None
        name, number = joined
        members = _members_in(led.rows.get(GROUPS + name.encode()) or b"")
        return Group(name, members, number) if 0 <= number < len(members) else None

    def _change(self, task: Task, group: Group, holds: bool, claimed: bytes) -> None:
        before = group.members[group.number]
        group.members[group.number] = after = replace(before, holds=holds, claimed=claimed)
        if after != before:
            self._write(task, group)

    def _write(self, task: Task, group: Group) -> None:
        rows = self._partitions.change(task.partition).rows
        rows.changes[GROUPS + group.name.encode()] = encode(group.members)


def _relatives(group: Group, marks: set[bytes]) -> Iterator[tuple[Member, set[bytes]]]:
    """Yield each other member, with those of these steps that it shares by inheritance."""
    members, at = group.members, group.number
    common = {at: marks}
    while at:
        common[members[at].original] = common[at] & _split(members[at].inherited)
        at = members[at].original
    for number, member in enumerate(members):
        if number not in common:
            common[number] = common[member.original] & _split(member.inherited)
        if number != group.number:
            yield member, common[number]


def _may_undo(task: Task) -> bool:
    """Return whether any undo step of a run that has stopped may have run, or may still run."""
    steps = steps_of(task)
    if task.state in UNFINISHED or has_undo_left(task):
        return True
    return may_have_undone(task, steps) or any(map(is_undo, steps.by_place))


def _mark(place: str, is_done: bool) -> bytes:
    """Identify a step without its key. A failed one that a redrive repairs is new work."""
    return blake2b(encode((place, is_done)), digest_size=MARK_BYTES).digest()


def _marked(steps: Iterable[StepSnapshot]) -> dict[bytes, str]:
    return {_mark(step.place, step.state == DONE): step.place for step in steps}


def _is_keyed_call(step: StepSnapshot) -> bool:
    return step.kind == CALL and step.place.startswith("=")


def _keyed(steps: Steps) -> dict[bytes, str]:
    return _marked(islice(filter(_is_keyed_call, steps.by_place.values()), KEYED_LIMIT))


def _split(marks: bytes) -> set[bytes]:
    return {marks[at : at + MARK_BYTES] for at in range(0, len(marks), MARK_BYTES)}


def _members_in(row: bytes) -> list[Member]:
    """Return the members in a row, or none if it does not hold a tree."""
    try:
        members = _members_decoder.decode(row)
    except tables.UNREADABLE:
        return []
    is_tree = all(0 <= each.original < max(1, at) for at, each in enumerate(members))
    return members if is_tree else []
