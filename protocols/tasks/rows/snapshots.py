"""Converts between tasks in memory and their snapshots, which rows, imports and the journal use."""

from collections.abc import Iterable, Iterator

import msgspec

from protocols.tasks.bounds import UNUSED
from protocols.tasks.messages import NIL
from protocols.tasks.parameters import HISTORY_LIMIT
from protocols.tasks.records import (
    NO_STATUS,
    Accepted,
    AttemptSnapshot,
    SnapshotsRecorded,
    StepSnapshot,
    TaskSnapshot,
)
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.steps import MAIL, Steps, size_of
from protocols.tasks.state.task import (
    FINISHED,
    PoolOfTask,
    Task,
    end_of,
    restore_history,
    restore_outcome,
)

KEPT_PER_RECORD = 256
KEPT_BYTES = 2 * 1024 * 1024
"""Tasks, and bytes of these, after which a record of a snapshot ends."""
TASK_BYTES = 256
"""What a task takes in a snapshot beside its values."""


def snapshot_of(task: Task, store: ResidentTasks, with_steps: bool = True) -> TaskSnapshot:
    """Return the serialisable snapshot of a task, with its steps unless `with_steps` is False."""
    steps = task.steps
    return TaskSnapshot(
        task.envelope,
        Accepted(task.id, task.input, task.key, task.weight_us, is_awaited=task.is_awaited),
        task.accepted_wall,
        task.fingerprint,
        task.failures,
        task.losses,
        task.refusals,
        tuple(
            [
                AttemptSnapshot(
                    attempt.number, attempt.lot, attempt.peer, attempt.started_wall,
                    attempt.ended_wall, attempt.status, attempt.message, attempt.token,
                    attempt.award, attempt.agent,
                )
                for attempt in task.history[-HISTORY_LIMIT:]
            ]
        ),
        task.settled_wall,
        end_of(task) if task.state in FINISHED else None,
        task.suspicions,
        task.attempts_before,
        task.redriven_wall,
        tuple(kept_steps(steps)) if with_steps and steps is not None else (),
        NIL if steps is None else steps.state,
        () if steps is None else steps.awaited,
        task.due_wall,
        tuple(store.askers.get(task.id, ())),
        None if task.account == UNUSED else task.account,
        None if steps is None or steps.status == NO_STATUS else steps.status,
        () if steps is None else steps.parts,
        task.accepted_by,
    )  # fmt: skip


def task_of(kept: TaskSnapshot, pool: PoolOfTask) -> Task:
    """Rebuild a task from its snapshot, with no attempt in flight and in no store or queue."""
    accepted = kept.accepted
    task = Task(
        accepted.task, kept.envelope, pool, accepted.input, accepted.key, accepted.weight_us,
        kept.fingerprint, kept.accepted_wall_ns, kept.accepted_by,
    )  # fmt: skip
    restore_history(task, kept)
    if kept.end is not None and kept.end.state in FINISHED:
        restore_outcome(task, kept.end, kept.settled_wall_ns)
    task.steps, task.account = stored_steps(kept), kept.account or task.account
    task.failures, task.losses, task.suspicions = kept.failures, kept.losses, kept.suspicions
    task.attempts_before, task.refusals = kept.attempts_before, kept.refusals
    task.redriven_wall, task.due_wall = kept.redriven_wall_ns, kept.due_wall_ns
    task.is_awaited = accepted.is_awaited
    return task


def kept_steps(steps: Steps) -> Iterator[StepSnapshot]:
    """Yield a task's steps in the history's order, then its messages, as they are stored."""
    yield from map(kept_step, steps.history(0))
    yield from steps.taken.values()
    yield from steps.mail.values()


def kept_step(step: StepSnapshot) -> StepSnapshot:
    """Return a step as it is stored: without its value if its child task stores that."""
    return msgspec.structs.replace(step, value=NIL) if step.child and not step.is_own else step


def stored_steps(kept: TaskSnapshot, steps: Steps | None = None) -> Steps | None:
    """Rebuild a task's `Steps` from its snapshot, or return None if it has none.

    `steps` has its history if that was read separately.
    """
    if steps is None:
        if not (kept.steps or kept.state != NIL or kept.status is not None):
            return None
        steps = Steps()
    if kept.state != NIL:
        steps.state = msgspec.Raw(kept.state).copy()
        steps.size += len(steps.state)
    for step in kept.steps:
        put_stored(steps, step)
    steps.put_parts(0, kept.parts)
    steps.status = kept.status or steps.status
    steps.awaited = kept.awaited
    return steps


def put_stored(steps: Steps, step: StepSnapshot) -> None:
    """Add to a task's `Steps` the next step or message that was read from a record or a row."""
    (steps.post if step.kind == MAIL else steps.put)(own(step))


def own(step: StepSnapshot) -> StepSnapshot:
    """Return a step with copied values, which do not keep their whole record in memory."""
    if step.value == NIL and step.body == NIL:
        return step
    value, body = msgspec.Raw(step.value).copy(), msgspec.Raw(step.body).copy()
    return msgspec.structs.replace(step, value=value, body=body)


def records_of_snapshots(tasks: Iterable[TaskSnapshot]) -> Iterator[SnapshotsRecorded]:
    """Group task snapshots into journal records of a few MiB at most, unless one is larger."""
    part: list[TaskSnapshot] = []
    size = 0
    for task in tasks:
        part.append(task)
        size += _size_of(task)
        if len(part) >= KEPT_PER_RECORD or size >= KEPT_BYTES:
            yield SnapshotsRecorded(tuple(part))
            part, size = [], 0
    if part:
        yield SnapshotsRecorded(tuple(part))


def kept_bytes(task: Task) -> int:
    """Return about how many bytes a task takes in a snapshot."""
    return TASK_BYTES + task.size + (task.steps.size if task.steps is not None else 0)


def _size_of(kept: TaskSnapshot) -> int:
    value = len(kept.end.value) if kept.end is not None else 0
    steps = sum([size_of(step) for step in kept.steps]) + sum(map(len, kept.parts))
    return TASK_BYTES + len(kept.accepted.input) + len(kept.state) + value + steps
