"""Tasks that name their peer with ``to``, and how long they wait while that peer is away."""

from protocols.machine import NEVER, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.readoption import is_expected_back
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement.backlog import Backlog
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import Pool
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.task import DEAD, Task


def waits_for_peer(catalogue: Catalogue, caller: Task | None, peer: bytes) -> bool:
    """Return whether a call for `peer` waits for as long as that peer may come back.

    Only the calls of strict workflows do. Other callers may rely on getting an error.
    """
    if caller is None or not peer or catalogue.is_revoked(peer):
        return False
    envelope = caller.envelope
    return catalogue.is_strict(envelope.skill, envelope.version, envelope.mesh_version)


class DirectTasks(Part):
    """Gives tasks with ``to`` slots at the named peer, and ends them if that peer stays away."""

    def __init__(
        self, context: LeaderContext, pools: Pools, backlog: Backlog, outcomes: Outcomes
    ) -> None:
        self._parameters = context.parameters
        self._catalogue = context.catalogue
        self._store = context.store
        self._pools = pools
        self._backlog = backlog
        self._outcomes = outcomes
        self._due: dict[Pool, int] = {}
        """When to give up on the peer of each pool whose peer is away."""
        self._spared: dict[Pool, int] = {}
        """For each pool whose backlog is being given up, how many queued tasks go on waiting."""

    def tend(self, pool: Pool, now: int) -> bool:
        """Prepare a pool of tasks that name their peer, and return whether that peer can run them.

        It can if it hosts their skill with the required labels. If the peer is present, the pool
        gets slots there. Otherwise the tasks' timeout starts.
        """
        if self._catalogue.is_here(pool.to):
            self._due.pop(pool, None)
            self._spared.pop(pool, None)
            self._pools.open_direct(pool)
        elif len(pool.queue) > self._spared.get(pool, NEVER):
            self._due[pool] = now  # These come from the backlog, and have waited as long.
        elif len(pool.queue):
            self._due.setdefault(pool, now + self._parameters.direct_patience_ns)
        is_hosted = self._catalogue.digest_of(pool.skill, pool.version, pool.to) is not None
        return is_hosted and not self._catalogue.lacks(pool.to, pool.key[:2], pool.requires)

    def wake(self, now: Now) -> None:
        """End as `PeerGone` dead letters the queued tasks whose peer has been away for too long.

        Calls of strict workflows go on waiting, as do tasks that may still be running there.
        """
        for pool in [pool for pool, due in self._due.items() if due <= now.monotonic_ns]:
            del self._due[pool]
            self._spared.pop(pool, None)
            if not self._catalogue.is_here(pool.to):
                self._give_up(pool, now)
            # The tasks that are left get another timeout, in case their peer is revoked.
            self._pools.touch(pool)

    def _give_up(self, pool: Pool, now: Now) -> None:
        has_more = False
        for task in list(pool.queue.upcoming()):
            caller = self._store.tasks.get(task.envelope.parent)
            may_be_running = is_expected_back(task, self._catalogue, now)
            if not (may_be_running or waits_for_peer(self._catalogue, caller, pool.to)):
                has_more = has_more or self._backlog.has_more_behind(task)
                self._outcomes.end(
                    task,
                    DEAD,
                    "PeerGone",
                    "the peer that `to` names is gone: submit the task again for another peer, "
                    "or without `to`",
                    now,
                    None,
                )
        if has_more:
            self._spared[pool] = len(pool.queue)

    def work_lists(self) -> WorkLists:
        """Return the pools whose peer is awaited."""
        return (self._due,)

    def deadline(self) -> int:
        """Return when the next wait for an absent peer times out, or `NEVER`."""
        return min(self._due.values()) if self._due else NEVER
