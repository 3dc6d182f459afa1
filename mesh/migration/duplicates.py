"""Merges the tasks of all sources, so that one id is one task.

The old release could accept an idempotency key once at each peer. Where an id exists more than
once, an ended copy keeps it, or else the one that got furthest. The others get new ids and lose
their key, and those that have not ended are paused.

A step that has ended keeps the copy whose result it saw. A step that still waits follows the copy
that keeps the id, unless its own task is paused.
"""

from base64 import b32encode
from collections.abc import Container, Sequence
from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from mesh.migration.copies import Copies, Copy
from mesh.migration.pausing import pause
from mesh.migration.shards import SET_ASIDE, Source
from protocols.tasks.messages import CALL, OPEN
from protocols.tasks.records import StepSnapshot, TaskSnapshot
from protocols.tasks.state.schedule import SCHEDULE
from protocols.tasks.state.task import DONE
from protocols.wire import encode

DUPLICATE = "Duplicate"
WHY_DUPLICATE = "the migration found its id at another peer too, and that copy has kept the id"
ID_BYTES = 10
"""In base 32 these are the 16 characters of a task without a key."""

Asker = tuple[str, str]
"""A task, and the place of one of its steps."""


class Renamed(msgspec.Struct, frozen=True):
    """A copy that had to give up the id `task`."""

    task: str
    renamed: str
    owner: bytes
    skill: str
    state: str


def merge(sources: Sequence[Source], wall_ns: int) -> tuple[Copies, list[Renamed]]:
    """Return all tasks by id, and those among them that were renamed."""
    keepers = _keepers(sources)
    merged: Copies = {}
    renamed: list[Renamed] = []
    followers: list[tuple[str, Asker]] = []
    for source in sources:
        copies = dict(source.copies)
        names = {task: _new_id(task, source) for task in copies if keepers[task] is not source}
        if names:
            pause(copies, names, DUPLICATE, WHY_DUPLICATE, wall_ns)
            waiting = _waiting_for(names, copies)
            followers += [(child, asker) for asker, child in waiting.items()]
            changed = [_rename(copy, names, waiting) for copy in copies.values()]
            copies = {copy.id: copy for copy in changed}
            renamed += [_renamed(old, source.owner, copies[new]) for old, new in names.items()]
        merged |= copies
    for child, asker in followers:
        task = merged[child].task
        # Without askers, a task is wanted by whoever submitted it. That has to stay so.
        askers = task.askers or ((task.envelope.parent, ""),)
        merged[child] = replace(merged[child], task=replace(task, askers=(*askers, asker)))
    return merged, renamed


def _keepers(sources: Sequence[Source]) -> dict[str, Source]:
    """Return for each id the source whose copy keeps it."""
    keepers: dict[str, Source] = {}
    for source in sources:
        for task, copy in source.copies.items():
            rival = keepers.get(task)
            if rival is None or _rank(copy.task) > _rank(rival.copies[task].task):
                keepers[task] = source
    return keepers


def _rank(task: TaskSnapshot) -> tuple[int, ...]:
    end = task.end
    # The twin of a schedule has ended because the name was taken, which is no reason to win.
    has_fired = task.account is not None and task.account.fired_wall_ns > 0
    return (
        end is None and task.envelope.skill == SCHEDULE and has_fired,
        end is None or not (end.is_unasked or end.error_kind == SET_ASIDE),
        end is not None,
        end is not None and end.state == DONE,
        sum(step.state != OPEN for step in task.steps),
        len(task.history),
        -task.accepted_wall_ns,
    )


def _new_id(task: str, source: Source) -> str:
    name = encode((task, source.owner, source.founded))
    return b32encode(blake2b(name, digest_size=ID_BYTES).digest()).decode().lower()


def _renamed(old: str, owner: bytes, copy: Copy) -> Renamed:
    assert copy.task.end is not None, "a copy that loses its id has been paused"
    return Renamed(old, copy.id, owner, copy.task.envelope.skill, copy.task.end.state)


def _waiting_for(children: Container[str], copies: Copies) -> dict[Asker, str]:
    """Return the open steps of undecided tasks that name one of these children."""
    return {
        (copy.id, step.place): step.child
        for copy in copies.values()
        if copy.task.end is None
        for step in copy.task.steps
        if step.state == OPEN and step.child in children
    }


def _rename(copy: Copy, names: dict[str, str], waiting: dict[Asker, str]) -> Copy:
    """Return a copy with new ids for itself and the tasks that it names, except in `waiting`."""
    task, old = copy.task, copy.id
    steps = tuple(
        step if (old, step.place) in waiting else _rename_in(step, names) for step in task.steps
    )
    askers = tuple(
        (names.get(asker, asker), place)
        for asker, place in task.askers
        if (asker, place) not in waiting
    )
    parent = names.get(task.envelope.parent, task.envelope.parent)
    task = replace(task, envelope=replace(task.envelope, parent=parent), steps=steps, askers=askers)
    if old not in names:
        return replace(copy, task=task)
    assert task.end is not None, "a copy that loses its id has been paused"
    new, status = names[old], task.status
    if status is not None and status.ending is not None:
        status = replace(status, ending=replace(status.ending, task=new))
    accepted, end = replace(task.accepted, task=new, key=""), replace(task.end, task=new)
    return Copy(replace(task, accepted=accepted, fingerprint=b"", end=end, status=status))


def _rename_in(step: StepSnapshot, names: dict[str, str]) -> StepSnapshot:
    if step.kind != CALL:
        return step
    child, source = (names.get(task, task) for task in (step.child, step.source))
    return replace(step, child=child, source=source)
