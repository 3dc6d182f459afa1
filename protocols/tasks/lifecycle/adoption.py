"""Asks workers to report here on the attempts that an earlier leader or process has sent them.

`failover.py` says what an adoption promises.
"""

from collections.abc import Iterable

from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import LOCAL
from protocols.tasks.lifecycle.attempts import GIVEN_UP
from protocols.tasks.messages import (
    BATCH_LIMIT,
    Adopt,
    JobKey,
)
from protocols.tasks.parameters import (
    JOBS_PER_LEADER_LIMIT,
    TERM,
)
from protocols.tasks.placement.gate import Gate
from protocols.tasks.records import TaskSnapshot
from protocols.tasks.state.task import (
    CANCELLED,
    DONE,
    TAKER,
    TOLD_TO_STOP,
    Task,
)
from protocols.tasks.state.timers import FAILOVER_GRACE_NS, Timers


class Adoption:
    """Adopts the running and the abandoned attempts of the tasks that one leader has loaded."""

    def __init__(self, context: LeaderContext, gate: Gate, timers: Timers) -> None:
        self._store = context.store
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._outbox = context.outbox
        self._lingering = gate.lingering
        self._timers = timers
        self._inherited: dict[bytes, dict[JobKey, None]] = {}
        """Attempts of earlier leaders that are still to be adopted, by worker."""

    def adopt(self, peer: bytes, tasks: Iterable[Task]) -> None:
        """Ask a worker to report here on attempts that an earlier leader or process sent it."""
        keys = [
            JobKey(task.id, task.current.number)
            for task in tasks
            if task.current is not None and task.current.is_restored and not task.current.is_heard
        ]
        self._send_adoptions(peer, keys)

    def inherit(self, tasks: Iterable[Task], now: Now) -> None:
        """After a failover, ask workers to report here on running and abandoned attempts.

        Absent workers are asked when they are back. A worker may not know that its attempt was
        abandoned, and would wait for the earlier leader for ever. A taker finds the new leader by
        itself, and only its lease is timed again.
        """
        for task in tasks:
            if task.current is not None and task.current.peer == TAKER:
                self._timers.lease(task, now, FAILOVER_GRACE_NS)
            for attempt in task.history if task.partition != LOCAL else ():
                if attempt.peer == TAKER:
                    continue
                if attempt is task.current or attempt.status in GIVEN_UP:
                    keys = self._inherited.setdefault(attempt.peer, {})
                    keys[JobKey(task.id, attempt.number)] = None
                    self._store.adoptions.expect(task, self._leaders.partition_of(task.id))
                if attempt.status in TOLD_TO_STOP:
                    self._lingering.add(task, attempt, now)
        for peer, keys in tuple(self._inherited.items()):
            self._inherited[peer] = dict.fromkeys(tuple(keys)[-JOBS_PER_LEADER_LIMIT:])
            if self._catalogue.is_here(peer):
                self.adopt_given_up(peer)

    def adopt_superfluous(self, copies: Iterable[TaskSnapshot], partition: int) -> None:
        """Have duplicate attempts stopped, after an import has brought copies of ended tasks.

        This leader adopts the copies' attempts. Their workers answer with a heartbeat, and
        `Losses.beat` cancels the attempts. A task that has failed is left out, because its redrive
        would take their outcomes for its own.
        """
        by_peer: dict[bytes, list[JobKey]] = {}
        for copy in copies:
            twin = self._store.tasks.get(copy.accepted.task)
            if twin is not None and twin.state in (DONE, CANCELLED):
                for attempt in copy.history:
                    if not attempt.status or attempt.status in GIVEN_UP:
                        by_peer.setdefault(attempt.peer, []).append(JobKey(twin.id, attempt.number))
        for peer, keys in by_peer.items():
            if self._catalogue.is_here(peer):
                self._send_adoptions_in(self._leaders.terms[partition], peer, keys)

    def adopt_given_up(self, peer: bytes) -> None:
        """Adopt the abandoned attempts of earlier leaders at a peer that is reachable."""
        given_up: list[JobKey] = []
        for key in self._inherited.pop(peer, ()):
            task = self._store.tasks.get(key.task)
            attempt = None if task is None else task.attempt(key.attempt, peer)
            if task is None or attempt is None or attempt.is_heard:
                continue
            if attempt is task.current:
                self._inherited.setdefault(peer, {})[key] = None
            elif attempt.status in GIVEN_UP:
                given_up.append(key)
        self._send_adoptions(peer, given_up)

    def _send_adoptions(self, peer: bytes, attempts: list[JobKey]) -> None:
        by_term: dict[int, list[JobKey]] = {}
        for key in attempts:
            partition = self._store.tasks[key.task].partition
            by_term.setdefault(self._leaders.terms.get(partition, TERM), []).append(key)
        for term, keys in by_term.items():
            self._send_adoptions_in(term, peer, keys)

    def _send_adoptions_in(self, term: int, peer: bytes, keys: list[JobKey]) -> None:
        for at in range(0, len(keys), BATCH_LIMIT):
            self._outbox.send(peer, Adopt(term, tuple(keys[at : at + BATCH_LIMIT])), prompt=True)
