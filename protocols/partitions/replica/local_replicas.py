"""The replicas at one peer, from their creation to their deletion, and their shared writes.

A new replica is *starting* until its record is synced, and then *running*. It is *retired* when its
disk turns out to be a copy or to have lost entries, or when its partition has a later generation.
A recovery takes over the data of a running or retired replica under a new id.

A replica is deleted when a route proves its removal, or when it was never added and no leader
has spoken to it for a long time. One that has a snapshot may be the last copy of its partition, so
it is deleted only when a route shows that the partition has a leader.

Invariants:
    replica-id-used-once: a replica runs only if its record has been in the store ever since its id
        was drawn, and it has never been retired.
    one-replica-per-partition: a peer runs at most one replica of a partition.
    missing-for-good: a replica is reported missing only once no power cut can bring it back.
"""

import math

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, NEVER, Instant
from protocols.partitions.events import ReplicaRetired
from protocols.partitions.membership.lost_majority import Condition
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.running_replica import RunningReplica
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.routes import Generation, Route
from protocols.partitions.storage.layout import PEER_SPACE, Founding, read_replicas
from protocols.partitions.storage.store import DropSpace

APPLY_DELAY_NS = 200 * MILLISECOND_NS
"""Committed entries are applied in one write once the store has had no write for this long. No
commit waits for that, and applying each with the next write would make every sync slower."""
APPLY_MOST_NS = 8000 * MILLISECOND_NS
"""A busy store applies them after this long. A row that has changed several times by then is
written once, and so is a page that many rows share."""
APPLY_BYTES = 256 * 1024
"""If a log holds more than this in memory, the next write takes its entries along at once."""
SURVEY_BYTES = 8 * 1024 * 1024
"""About this much of the replicas is checked for damage with each survey."""


class LocalReplicas:
    """All replicas in this peer's store.

    Attributes:
        stored: All of them, by id.
        running: Those that take part, by partition.
        propose_at: Since when commits or a write have awaited the proposing step, or `NEVER`.
    """

    def __init__(self, founding: Founding, context: ReplicaContext, now: Instant) -> None:
        """Read the replicas from the store, and start those that are not retired."""
        self.founding = founding
        self._context = context
        self.stored: dict[bytes, StoredReplica] = {}
        self.running: dict[int, RunningReplica] = {}
        self._starting: dict[int, tuple[int, StoredReplica]] = {}
        """By partition: the write that a new replica waits for, and the replica."""
        self._touched: dict[int, None] = {}
        self._processed: dict[int, None] = {}
        """The partitions that may have added something to the next write."""
        self._writing: list[RunningReplica] = []
        """The replicas that may have something in the write that is under way."""
        self._proposing: dict[int, None] = {}
        """The partitions whose commits are ready to be proposed."""
        self._stopped_in = 0
        """The write that records the end of the replica that stopped last."""
        self.propose_at = self._apply_at = NEVER
        self._apply_by = NEVER
        """Further writes postpone `_apply_at`, but not beyond this."""
        used = {PEER_SPACE}
        for record in read_replicas(context.store):
            stored = self.stored[record.replica] = StoredReplica(record, context)
            used |= {record.log.space, record.rows_space}
            if not record.is_retired:
                self._run(stored, now)
        # These were being received or deleted when the peer stopped.
        for space in context.store.spaces():
            if space not in used:
                context.writes.add(DropSpace(space))

    @property
    def are_stops_synced(self) -> bool:
        """Whether every replica that has stopped would also be gone after a power cut."""
        return self._stopped_in <= self._context.writes.written

    def touch(self, partition: int) -> RunningReplica | None:
        """Return the running replica of a partition, which is processed when this step ends."""
        replica = self.running.get(partition)
        if replica is not None:
            self._touched[partition] = None
        return replica

    def touch_all(self) -> list[RunningReplica]:
        """Return all running replicas, which are processed when this step ends."""
        self._touched = dict.fromkeys(self.running)
        return list(self.running.values())

    def propose_soon(self, partition: int, now: Instant) -> None:
        """Have a partition's commits proposed in a later step, which is due at once."""
        self._proposing[partition] = None
        self.propose_at = min(self.propose_at, now)

    def has_leader(self, partition: int, now: Instant) -> bool:
        """Return whether a replica here leads a partition, is about to, or hears its leader."""
        replica = self.running.get(partition)
        if replica is None:
            return partition in self._starting
        is_heard = now - replica.heard_at < self._context.parameters.election_ns
        return replica.leadership is not None or (replica.raft.leader is not None and is_heard)

    def generation_of(self, partition: int) -> Generation:
        """Return the latest generation that this peer has a replica of."""
        held = [stored.record.generation for stored in self._of(partition)]
        return max(held, default=Generation(0, 0))

    def offer(self, route: Route, now: Instant) -> bytes | None:
        """Return the id of a new replica once it is stored, and create it if there is none."""
        replica = self.running.get(route.partition)
        if replica is None:
            if route.partition not in self._starting:
                created = StoredReplica.create(route.partition, route.generation, self._context)
                self._start(created)
            return None
        if replica.stored.is_listed or replica.stored.record.generation != route.generation:
            return None
        replica.heard_at = now
        return replica.raft.id

    def follow(self, route: Route, now: Instant) -> None:
        """Retire and delete the replicas that a route has made obsolete."""
        for stored in self._of(route.partition):
            if stored.record.generation < route.generation:
                self.retire(stored, "the partition was recovered, and has a new generation")
                # The old rows stay until the new generation is on a second disk.
                successor = self.running.get(route.partition)
                if len(route.voters) > 1 or (successor and successor.stored.is_complete):
                    self._delete(stored)
            elif stored.is_removed_by(route) or (
                stored.record.generation == route.generation
                and stored.record.replica not in route.replicas
                and self._is_abandoned(stored, now)
            ):
                self._delete(stored)

    def _is_abandoned(self, stored: StoredReplica, now: Instant) -> bool:
        """Return whether a replica has not seen itself added, and no longer expects to."""
        if stored.is_listed:
            return False
        if stored.record.is_retired:
            return True
        replica = self.running.get(stored.record.partition)
        replace_ns = self._context.parameters.replace_ns
        return replica is not None and now - replica.heard_at >= replace_ns

    def retire(self, stored: StoredReplica, reason: str) -> None:
        """Stop a replica for good. Its rows stay, in case the partition has to be recovered."""
        if stored.record.is_retired:
            return
        self._stop(stored)
        stored.retire()
        self._context.outbox.emit(ReplicaRetired(stored.record.partition, reason))
        if not (stored.is_listed or stored.is_complete):
            self._delete(stored)

    def inspect(self, now: Instant) -> None:
        """Check the next part of the replicas that are retired or have no leader for damage."""
        left = SURVEY_BYTES
        for stored in self.stored.values():
            if stored.record.is_retired or not self.has_leader(stored.record.partition, now):
                left -= stored.inspect(left)
            else:
                stored.inspection = None

    def recover(self, partition: int, generation: Generation, is_empty: bool) -> bool:
        """Start a new generation from the best replica here, or with `is_empty` from nothing.

        Returns:
            Whether there was a replica to start from.

        Raises:
            Refused: This peer has no complete and undamaged replica of the partition, or the best
                one has changed so recently that it cannot be checked yet.
        """
        best = self._best_readable(partition)
        if best is None and is_empty:
            for other in self._of(partition):
                self._delete(other)
            self._start(StoredReplica.create_sole_voter(partition, generation, self._context))
            return False
        if best is None:
            raise Refused(
                "NoReplica",
                f"this peer has no replica of partition {partition} that is complete and not "
                "damaged; recover it at a peer that has one",
            )
        self._stop(best)
        del self.stored[best.record.replica]
        for other in self._of(partition):
            self.retire(other, "the partition was recovered from a better replica")
        best.recover(generation)
        self._start(best)
        return True

    def tick(self, now: Instant, is_stopping: bool) -> None:
        """Do what is done with every heartbeat."""
        for replica in list(self.running.values()):
            if replica.leadership is not None:
                self._touched[replica.partition] = None
            if not replica.stored.is_complete and self._is_abandoned(replica.stored, now):
                self._delete(replica.stored)
            else:
                replica.tick(now, is_stopping)
        # One segment with each heartbeat keeps the writes short, and needs no timer of its own.
        for replica in self.running.values():
            if replica.expire_log(now):
                break

    def wake(self, now: Instant) -> None:
        """Do what is due."""
        for partition, replica in self.running.items():
            if replica.due <= now:
                self._touched[partition] = None
                replica.wake(now)

    def deadline(self) -> Instant:
        """Return when `wake` is wanted."""
        least = min(self.propose_at, NEVER if self._context.writes.is_writing else self._apply_at)
        for replica in self.running.values():
            if replica.due < least:
                least = replica.due
        return least

    def written(self, now: Instant) -> None:
        """Go on with what waited for the write that has ended."""
        writing, self._writing = self._writing, []
        for replica in writing:
            if self.running.get(replica.partition) is replica and replica.after_write(now):
                self._touched[replica.partition] = None
        for partition, (write, stored) in list(self._starting.items()):
            if write <= self._context.writes.written:
                del self._starting[partition]
                self._run(stored, now)

    def process(self, now: Instant, should_propose: bool) -> list[Route]:
        """Process the replicas that took part in this step. Return the routes of those leading."""
        routes = []
        touched, self._touched = self._touched, {}
        if should_propose:
            touched |= self._proposing
            self._proposing, self.propose_at = {}, NEVER
        self._processed |= touched
        for partition in touched:
            replica = self.running.get(partition)
            if replica is None:
                continue
            replica.process(now, should_propose)
            if replica.failure:
                self.retire(replica.stored, replica.failure)
                continue
            if replica.has_unapplied:
                self._note_unapplied(replica, now)
            if (leadership := replica.leadership) is None:
                continue
            commits = leadership.commits
            if not should_propose and commits is not None and commits.can_propose(now):
                self.propose_soon(partition, now)
            if leadership.route is not None:
                routes.append(leadership.route)
        return routes

    def _note_unapplied(self, replica: RunningReplica, now: Instant) -> None:
        """Schedule the write that applies a replica's committed entries."""
        log, leadership = replica.stored.log, replica.leadership
        is_new_leader = leadership is not None and leadership.commits is None
        if is_new_leader or not log.is_cached(replica.raft.applied_index + 1):
            delay = 0  # It cannot serve before that, or much is waiting.
        elif log.cache_bytes > APPLY_BYTES or log.fills_segment(replica.raft.applied_index):
            delay = APPLY_DELAY_NS // 2  # A log is compacted only as far as it is applied.
        else:
            delay = APPLY_MOST_NS
        self._apply_by = min(self._apply_by, now + delay)
        self._apply_at = min(self._apply_at, now + APPLY_DELAY_NS, self._apply_by)

    def write(self, now: Instant, expects_more: bool) -> None:
        """Start the next write, if one is wanted and none is under way.

        With `expects_more` it is left to the step that proposes, which is due at once. So the
        appends in one batch of inputs share a sync, with each other and with this peer's commits.
        """
        writes = self._context.writes
        if writes.is_writing or not (writes.is_wanted or self._apply_at <= now):
            return
        if expects_more:
            self.propose_at = min(self.propose_at, now)
        if self.propose_at != NEVER:
            return  # The step that proposes starts the write, with the new entries in it.
        should_apply = self._apply_at <= now or self._apply_by <= now + APPLY_DELAY_NS // 2
        if should_apply:
            self._apply_at = self._apply_by = NEVER
        elif self._apply_at != NEVER:
            self._apply_at = min(now + APPLY_DELAY_NS, self._apply_by)
        for partition in self.running if should_apply else self._processed:
            if (replica := self.running.get(partition)) is not None:
                replica.before_write(now, should_apply)
                self._writing.append(replica)
        self._processed.clear()
        for stored in self.stored.values():
            if stored.is_changed:
                stored.save()
        if writes.is_wanted:
            self._context.outbox.perform(writes.start())
        else:
            self._writing.clear()

    def check(self) -> None:
        """Assert the invariants in the module's docstring."""
        active = [stored for stored in self.stored.values() if not stored.record.is_retired]
        partitions = sorted(stored.record.partition for stored in active)
        assert partitions == sorted([*self.running, *self._starting]), "one-replica-per-partition"
        for replica in self.running.values():
            assert self.stored.get(replica.raft.id) is replica.stored, "replica-id-used-once"
            assert not replica.stored.record.is_retired, "replica-id-used-once"

    def _of(self, partition: int) -> list[StoredReplica]:
        return [stored for stored in self.stored.values() if stored.record.partition == partition]

    def _best_readable(self, partition: int) -> StoredReplica | None:
        complete = [stored for stored in self._of(partition) if stored.is_complete]
        for stored in sorted(complete, key=lambda stored: stored.progress, reverse=True):
            stored.inspect(math.inf)
            if stored.condition is Condition.UNCHECKED:
                raise Refused("Busy", f"the replica of partition {partition} is being written")
            if stored.condition is Condition.SOUND:
                return stored
        return None

    def _start(self, stored: StoredReplica) -> None:
        self.stored[stored.record.replica] = stored
        self._starting[stored.record.partition] = (self._context.writes.collecting, stored)

    def _run(self, stored: StoredReplica, now: Instant) -> None:
        partition = stored.record.partition
        assert partition not in self.running, "one-replica-per-partition"
        self.running[partition] = RunningReplica(stored, self.founding, self._context, now)

    def _stop(self, stored: StoredReplica) -> None:
        if stored.record.is_retired:
            return
        partition = stored.record.partition
        if self._starting.pop(partition, None) is None:
            self.running.pop(partition).stop()
        self._context.writes.require_sync()
        self._stopped_in = self._context.writes.collecting

    def _delete(self, stored: StoredReplica) -> None:
        if self.stored.pop(stored.record.replica, None) is not None:
            self._stop(stored)
            stored.delete()
