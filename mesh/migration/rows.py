"""Decides which partition each task and register goes to, and makes their rows.

A run moves whole, to the partition of its root's id. A task whose own id points elsewhere gets a
forwarding row there.
"""

from collections.abc import Iterator, Mapping

from mesh.migration.copies import Copies, Copy
from protocols.partitions.storage.store import Change
from protocols.tasks.ids import partition_of, partition_of_name
from protocols.tasks.records import TaskSnapshot
from protocols.tasks.rows.tables import forwarding_row, register_row, rows_of


def rows_by_partition(
    copies: Copies, registers: Mapping[str, bytes], partitions: int
) -> list[list[Change]]:
    """Return the rows of each partition."""
    rows: list[list[Change]] = [[] for _ in range(partitions)]
    ranks = {task: rank for rank, task in enumerate(copies)}
    for run in runs_of(copies):
        root = min(run, key=lambda copy: _seniority(copy, copies))
        home = partition_of(root.id, partitions)
        for copy in run:
            rows[home] += [Change(*row) for row in rows_of(copy.task, copy.told, ranks[copy.id])]
            own = partition_of(copy.id, partitions)
            if own != home:
                rows[own].append(Change(*forwarding_row(copy.id, home)))
    for key, value in registers.items():
        rows[partition_of_name(key, partitions)].append(Change(*register_row(key, value)))
    return rows


def runs_of(copies: Copies) -> Iterator[list[Copy]]:
    """Yield the sets of tasks that name each other, directly or through others."""
    neighbours: dict[str, list[str]] = {}
    for copy in copies.values():
        for other in _named_by(copy.task):
            if other in copies:
                neighbours.setdefault(copy.id, []).append(other)
                neighbours.setdefault(other, []).append(copy.id)
    seen: set[str] = set()
    for first in copies:
        run, left = [], [first]
        while left:
            task = left.pop()
            if task not in seen:
                seen.add(task)
                run.append(copies[task])
                left += neighbours.get(task, ())
        if run:
            yield run


def _named_by(task: TaskSnapshot) -> Iterator[str]:
    yield task.envelope.parent
    yield from (asker for asker, _ in task.askers)
    yield from (step.child or step.source for step in task.steps)
    if task.account is not None and task.account.schedule is not None:
        yield task.account.schedule.last_task  # Its overlap policy looks at that one.


def _seniority(copy: Copy, copies: Copies) -> tuple[bool, int, str]:
    return copy.task.envelope.parent in copies, copy.task.accepted_wall_ns, copy.id
