"""Finds out from a backup's rows which work may run again after a restore."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any

from protocols.tasks.records import TaskSnapshot
from protocols.tasks.rows import tables
from protocols.tasks.rows.actor_rows import ACTORS
from protocols.tasks.rows.tables import Row
from protocols.tasks.state.schedule import SCHEDULE
from protocols.topics.log import TOPICS
from protocols.topics.subscription import SUBSCRIPTIONS


class Survey:
    """Counts tasks as their rows pass by. Only the running ones take memory.

    Attributes:
        named_peers: The old peers that unfinished tasks were submitted for with ``to``.
        busy_peers: The old peers that were running attempts.
    """

    def __init__(self, local: Iterable[TaskSnapshot]) -> None:
        self._local = {task.accepted.task: task for task in local}
        """The tasks of local stores that no partition has, by id."""
        self.named_peers: dict[bytes, None] = {}
        self.busy_peers: dict[bytes, None] = {}
        self._tables: Counter[bytes] = Counter()
        self._tasks = self._schedules = self._pinned = 0
        self._unfinished: Counter[str] = Counter()
        self._running: list[dict[str, str]] = []

    def watch(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Pass on the rows of one partition, which come in the order of their keys."""
        head: list[bytes] = []
        for key, value in rows:
            if not tables.is_further_piece(key):
                self._read_head(head)
                self._tables[key[:2]] += 1
            if key.startswith(tables.TASKS) and key.partition(b"\0")[2][:1] == tables.HEAD:
                head.append(value)
            yield key, value
        self._read_head(head)

    def _read_head(self, pieces: list[bytes]) -> None:
        if not pieces:
            return
        try:
            task = tables.head_decoder.decode(b"".join(pieces)).task
        except tables.UNREADABLE:
            return  # The first leader finishes a staged change of it, or reports it.
        finally:
            pieces.clear()
        self._local.pop(task.accepted.task, None)
        self._count(task)

    def _count(self, task: TaskSnapshot) -> None:
        envelope = task.envelope
        if envelope.skill == SCHEDULE:
            self._schedules += task.end is None
        elif not envelope.stands_for:
            self._tasks += 1
            if task.end is None:
                self._count_unfinished(task)

    def _count_unfinished(self, task: TaskSnapshot) -> None:
        skill, accepted = task.envelope.skill, task.accepted
        self._unfinished[skill] += 1
        if task.envelope.to:
            self._pinned += 1
            self.named_peers[task.envelope.to] = None
        if task.history and not task.history[-1].status:
            self.busy_peers[task.history[-1].peer] = None
            self._running.append({"task": accepted.task, "skill": skill, "key": accepted.key})

    def finish(self) -> dict[str, Any]:
        """Return the report, once the rows of all partitions have passed."""
        for task in self._local.values():
            self._count(task)
        return {
            "tasks": self._tasks,
            "actors": self._tables[ACTORS],
            "topics": self._tables[TOPICS],
            "subscriptions": self._tables[SUBSCRIPTIONS],
            "schedules": self._schedules,
            "may_run_again": dict(sorted(self._unfinished.items())),
            "running": self._running,
            "for_old_peers": self._pinned,
        }
