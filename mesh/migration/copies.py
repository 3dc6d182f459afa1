"""Turns task records into tasks, by letting a tasks machine restore them."""

import random
from collections.abc import Callable, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from mesh.core.schemas import compile_schema
from mesh.migration.old_records import Reader, TasksCopiedRecorded
from protocols.features import Features, attach_features
from protocols.identity import Ed25519Keyring
from protocols.machine import Now
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.records import (
    AccountsRecorded,
    AttemptsEnded,
    AttemptsRecorded,
    EndsRecorded,
    QuestionsToldRecorded,
    SnapshotsRecorded,
    StepsRecorded,
    TaskSnapshot,
    TasksRecorded,
    TasksRedrivenRecorded,
)
from protocols.tasks.rows.rows import leads_nothing
from protocols.tasks.tasks import Tasks
from protocols.trust import Trust

NOBODY = bytes(32)
"""The key and the mesh of the machine that restores. No attempt ever ran at that peer."""
KEEP_ALL = TaskParameters(
    settled_tasks=NEVER, settled_bytes=NEVER, dead_tasks=NEVER, dead_bytes=NEVER,
    runs_tasks=NEVER, runs_bytes=NEVER,
)  # fmt: skip


class Copy(msgspec.Struct, frozen=True):
    """A task as one shard or journal has it, and its open questions that people were told of."""

    task: TaskSnapshot
    told: tuple[str, ...] = ()

    @property
    def id(self) -> str:
        """The id of the task."""
        return self.task.accepted.task


Copies = dict[str, Copy]
"""The tasks of one shard or journal, by id."""


def restore(records: Sequence[msgspec.Struct], peer: bytes, reader: Reader, now: Now) -> Copies:
    """Return the tasks that a peer accepted. A record that the machine refuses is skipped."""
    records = list(records)
    while (machine := _restored(records, now)) is None:
        good, bad = 0, len(records)
        while bad - good > 1:
            middle = (good + bad) // 2
            good, bad = (middle, bad) if _restored(records[:middle], now) else (good, middle)
        del records[good]
        reader.skipped += 1
    tasks: list[TaskSnapshot] = []
    told: dict[str, list[str]] = {}
    for record in machine.snapshot():
        if isinstance(record, SnapshotsRecorded):
            tasks += [msgspec.structs.replace(task, accepted_by=peer) for task in record.tasks]
        elif isinstance(record, QuestionsToldRecorded):
            for question in record.questions:
                view = machine.question(question)
                assert view is not None, "a snapshot names only open questions"
                told.setdefault(view.task, []).append(question)
    copies = (Copy(task, tuple(told.get(task.accepted.task, ()))) for task in tasks)
    return {copy.id: copy for copy in copies}


def _restored(records: Iterable[msgspec.Struct], now: Now) -> Tasks[Features] | None:
    keyring, rng = Ed25519Keyring(NOBODY, NOBODY), random.Random(0)
    trust = Trust(NOBODY)
    machine = Tasks(
        keyring, 1, KEEP_ALL, rng, compile_schema, trust, leads_nothing, attach_features
    )
    try:
        machine.restore(records, now)
    except (AssertionError, LookupError, ValueError):
        return None
    return machine


def split_journal(
    records: Sequence[msgspec.Struct],
) -> tuple[list[msgspec.Struct], list[msgspec.Struct]]:
    """Return the records of a peer's unreplicated tasks, and those of its tasks in doubt.

    A task was in doubt from when it was proposed to the peer's shard until that was known to be
    committed. So the next `TasksCopiedRecorded` that names a task decides about the records
    before it: they are in doubt if it is uncertain and the last one, and otherwise obsolete.
    """
    unreplicated: list[msgspec.Struct] = []
    doubtful: list[msgspec.Struct] = []
    copied: set[str] = set()
    in_doubt: set[str] = set()
    for record in reversed(records):
        if isinstance(record, TasksCopiedRecorded):
            in_doubt.difference_update(record.tasks)
            if not record.is_certain:
                in_doubt.update(set(record.tasks) - copied)
            copied.update(record.tasks)
            continue
        unreplicated += _about(record, lambda task: task not in copied)
        if in_doubt or isinstance(record, QuestionsToldRecorded):
            doubtful += _about(record, in_doubt.__contains__)
    return unreplicated[::-1], doubtful[::-1]


def _about(record: msgspec.Struct, is_wanted: Callable[[str], bool]) -> list[msgspec.Struct]:
    """Return the part of a record that concerns the wanted tasks."""
    match record:
        case TasksRecorded():
            groups = [
                (envelope, tuple(each for each in accepted if is_wanted(each.task)))
                for envelope, accepted in record.groups
            ]
            return [replace(record, groups=tuple(groups))]
        case SnapshotsRecorded():
            return [
                SnapshotsRecorded(tuple(it for it in record.tasks if is_wanted(it.accepted.task)))
            ]
        case AttemptsRecorded():
            places = [at for at, key in enumerate(record.attempts) if is_wanted(key.task)]
            attempts = tuple(record.attempts[at] for at in places)
            tokens = tuple(record.tokens[at] for at in places if at < len(record.tokens))
            return [replace(record, attempts=attempts, tokens=tokens)]
        case AttemptsEnded():
            endings = tuple(each for each in record.endings if is_wanted(each.task))
            return [replace(record, endings=endings)]
        case EndsRecorded():
            return [replace(record, ends=tuple(it for it in record.ends if is_wanted(it.task)))]
        case TasksRedrivenRecorded():
            return [replace(record, tasks=tuple(it for it in record.tasks if is_wanted(it.task)))]
        case AccountsRecorded():
            return [AccountsRecorded(tuple(it for it in record.accounts if is_wanted(it[0])))]
        case StepsRecorded():
            return [record] if is_wanted(record.task) else []
    return [record]
