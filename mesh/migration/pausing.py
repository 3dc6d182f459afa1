"""Keeps tasks without letting them run, until somebody has looked at them.

A task has no paused state, so it becomes a dead letter, which ``mesh redrive`` continues from its
recorded steps. What only it was waiting for is cancelled, as when any workflow dies, and goes on
with it.
"""

from collections.abc import Collection

from msgspec.structs import replace

from mesh.migration.copies import Copies, Copy
from protocols.tasks.messages import NIL, OPEN
from protocols.tasks.records import End, TaskSnapshot
from protocols.tasks.state.task import CANCELLED, DEAD, LOST


def pause(copies: Copies, ids: Collection[str], kind: str, why: str, wall_ns: int) -> list[str]:
    """End those of these tasks that are undecided, and return the ones that became dead letters.

    Args:
        copies: The tasks of one source. They are changed in place.
        ids: The tasks to pause.
        kind: The kind of error that the dead letters get.
        why: Its message.
        wall_ns: The time of their end.
    """
    paused = {task for task in ids if copies[task].task.end is None}
    below: set[str] = set()
    while more := {
        copy.id
        for copy in copies.values()
        if paused and copy.task.end is None and copy.id not in below
        if _askers(copy.task) <= paused
    }:
        below |= more
        paused |= more
    waiting = {
        (task, step.place)
        for task in paused
        for step in copies[task].task.steps
        if step.state == OPEN
    }
    for task in paused:
        state = CANCELLED if task in below else DEAD
        end = End(task, state, 0, "", NIL, kind, why, False, -1, 0, is_unasked=task in below)
        copies[task] = Copy(_ended(copies[task].task, end, wall_ns))
    for copy in list(copies.values()) if paused else ():
        if waiting.intersection(copy.task.askers):
            askers = tuple(asker for asker in copy.task.askers if asker not in waiting)
            copies[copy.id] = replace(copy, task=replace(copy.task, askers=askers))
    return sorted(paused - below)


def _askers(task: TaskSnapshot) -> set[str]:
    """Return the tasks that want this one. The empty id stands for a client."""
    return {asker for asker, _ in task.askers} or {task.envelope.parent}


def _ended(task: TaskSnapshot, end: End, wall_ns: int) -> TaskSnapshot:
    history = tuple(
        attempt if attempt.status else replace(attempt, status=LOST, ended_wall_ns=wall_ns)
        for attempt in task.history
    )
    return replace(
        task, end=end, settled_wall_ns=wall_ns, history=history, awaited=(), due_wall_ns=0
    )
