"""Applies the cache (`cache.py`) at the gate: a task takes a result, awaits it, or computes it."""

from protocols.limits.cache import PERSONAL, Cache, Cached
from protocols.machine import MILLISECOND_NS, Now
from protocols.sources import handed_by
from protocols.tasks.check_table import Check, CheckTable, Stage
from protocols.tasks.context import LeaderContext
from protocols.tasks.dispatch.loops import Loops
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.messages import DONE, NIL
from protocols.tasks.placement.gate import Gate, is_voters_call
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.placement.versions import Versions
from protocols.tasks.state.cache_keys import kept_key, key_of, open_key
from protocols.tasks.state.task import Task

IS_CACHED = "skill.cache_ms"


class CacheChecks:
    """Checks and observes one leader's tasks of the skills that cache their results."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        gate: Gate,
        outcomes: Outcomes,
        versions: Versions,
        loops: Loops,
        cache: Cache,
    ) -> None:
        self._store = context.store
        self._pools = pools
        self._gate = gate
        self._outcomes = outcomes
        self._versions = versions
        self._loops = loops
        self._cache = cache

    def add_checks(self, table: CheckTable) -> None:
        """Add the checks of the cache. The last has to come after those of the other limits."""
        table.add(
            Check(Stage.ARRIVAL, IS_CACHED, self._follows_placement),
            Check(Stage.SHORTCUT, IS_CACHED, self._lacks_result),
            Check(Stage.BACKLOG, IS_CACHED, self._is_to_compute, self._withdraw),
            Check(Stage.LIMITS, "", self._keeps_version),
        )

    def _follows_placement(self, task: Task, now: Now) -> bool:
        """Stop a voter's call from waiting under the key that it had before it was placed."""
        if task.account.digest and is_voters_call(task.envelope):
            other = open_key(task) if task.is_kept else kept_key(task.account.digest)
            self._cache.leave(other, task, now.monotonic_ns)
        return True

    def _lacks_result(self, task: Task, now: Now) -> bool:
        """End a task with its cached result, unless its partition is paused or it is a loop."""
        if (found := self._cached(task, now)) is None:
            return True
        is_waiting = self._gate.awaits_resume(task)
        if not is_waiting and (not task.bounds.run or self._loops.admits(task, now)):
            self._gate.note(task, is_cached=True, cached_from=found.source)
            self._outcomes.rely(task, handed_by(found.peer, found.sources), now)
            self._outcomes.cached(task, found.value, found.confidence, now)
            self._pools.touch(pool_of(task))
        return False

    def _cached(self, task: Task, now: Now) -> Cached | None:
        """Return the result that a task can take from the cache. A task that has run takes none."""
        if not task.bounds.skill.cache_ms or task.attempts:
            return None
        found = self._cache.get(key_of(task), now.monotonic_ns)
        if found is not None and found.source == PERSONAL:
            self._gate.note_personal(task)
            found = self._cache.get(key_of(task), now.monotonic_ns)
        return None if found is None or found.source == PERSONAL else found

    def _is_to_compute(self, task: Task, now: Now) -> bool:
        """Hold a task while an equal one computes the result, here or at another peer."""
        key, mono = key_of(task), now.monotonic_ns
        if self._cache.get(key, mono) is not None:
            return True
        leader = self._cache.leader(key, task, self._gate, mono)
        # A descendant of the task that computes the result would be waiting for itself.
        if task.attempts or leader in self._store.lineage(task):
            return True
        task.waits_for = f"the result of an equal task{'' if leader is None else f', {leader.id}'}"
        if not self._cache.is_asking_for(key, task):
            self._gate.backlog.set_aside(task)
        return False

    def _withdraw(self, task: Task, held_at: Stage, now: Now) -> None:
        """Let an equal task compute the result instead of one that may be held for long."""
        if held_at in (Stage.PAUSE, Stage.SPACE):
            self._cache.leave(key_of(task), task, now.monotonic_ns)

    def _keeps_version(self, task: Task, now: Now) -> bool:
        """Move a task whose version was replaced, and have it checked again under its new key.

        The task may have become one of a cached skill during this round.
        """
        if not task.bounds.skill.cache_ms:
            return True
        pool, key = pool_of(task), key_of(task)
        self._versions.follow_host(task, now)
        if task.pool is pool:
            return True
        self._cache.leave(key, task, now.monotonic_ns)
        self._gate.note(task, digest=b"")
        self._gate.touch(task)
        return False

    def look(self, task: Task, now: Now) -> None:
        """Cache a task's result, or keep track of whether the task is still computing it."""
        if not task.account.digest:
            return
        key, mono = key_of(task), now.monotonic_ns
        if task.account.is_personal:
            until = mono + task.bounds.skill.cache_ms * MILLISECOND_NS
            self._cache.put(task.account.digest, Cached(NIL, -1, until, PERSONAL), mono)
        age = abs(now.latest_wall_ns - task.settled_wall)
        left = task.bounds.skill.cache_ms * MILLISECOND_NS - age
        has_gap = task.incomplete or task.account.has_gap
        is_fit = not (has_gap or any(score.is_bad for score in task.account.feedback))
        if task.state == DONE and left > 0 and is_fit and not task.account.is_cached:
            cached = Cached(
                task.value, task.confidence, mono + left, task.id, task.producer,
                task.envelope.sources,
            )  # fmt: skip
            self._cache.put(key, cached, mono)
        elif not self._gate.keeps(task):
            self._cache.leave(key, task, mono)
        elif task.current is not None and self._cache.get(key, mono) is None:
            self._cache.leader(key, task, self._gate, mono)
