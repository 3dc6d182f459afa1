"""Deletes the families whose retention has passed, and the oldest ones when disks fill up.

Ended families are indexed by their *policy*, and by the time at which they ended. All families of
one policy are kept equally long, so only the first of each has to be looked at. The index names the
mesh's default instead of its value, so a new default also applies to what is already stored.
"""

from protocols.machine import MILLISECOND_NS
from protocols.tasks.ids import drawn_hint
from protocols.tasks.paging.loading import family_of
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.replication import tables
from protocols.tasks.replication.index import ENDED, entry_key, parsed
from protocols.tasks.replication.led_partitions import LedPartitions
from protocols.tasks.replication.partition import Partition
from protocols.tasks.state.store import TaskStore
from protocols.tasks.state.task import DEAD, Task

DEFAULT, CALL = b"default", b"call"
"""The policies of durable runs, and of calls that began on the fast path. Others are durations."""
KEYED = b"+key"
"""Ends the policy of a family that has a caller's key."""
FAMILIES_AT_ONCE = 64
ROWS_PER_STEP = 1024
BYTES_PER_STEP = 8 * 1024 * 1024


class Expiry:
    """Deletes the old tasks of one custodian's partitions."""

    def __init__(
        self,
        parameters: TaskParameters,
        store: TaskStore,
        partitions: LedPartitions,
    ) -> None:
        self._parameters = parameters
        self._store = store
        self._partitions = partitions

    def entry_of(self, family: list[Task]) -> tuple[bytes, int]:
        """Return the entry in the index of a family that has ended, and when it expires."""
        tops = [task for task in family if not self._store.is_named(task.id)] or family
        policy = max(map(self._policy_of, tops), key=self._age_ns)
        if any(task.key and not drawn_hint(task.key) for task in family):
            policy += KEYED
        ended = max([task.settled_wall for task in family])
        return entry_key(ENDED + policy, family[0].id, ended), ended + self._age_ns(policy)

    def _policy_of(self, task: Task) -> bytes:
        envelope = task.envelope
        if envelope.retention_ms:
            return b"%d" % envelope.retention_ms
        is_call = task.is_awaited and not envelope.is_workflow and task.state != DEAD
        return CALL if is_call else DEFAULT

    def _age_ns(self, policy: bytes, is_short_of_space: bool = False) -> int:
        parameters, name = self._parameters, policy.removesuffix(KEYED)
        least = parameters.least_age_ns if name == policy else parameters.keys_age_ns
        if is_short_of_space:
            return least
        if name.isdigit():
            return max(least, int(name[:20]) * MILLISECOND_NS)
        return max(least, parameters.settled_age_ns if name == CALL else parameters.runs_age_ns)

    def expire(self, partition: Partition, is_short_of_space: bool, wall: int) -> int:
        """Delete a step's worth of tombstones or families, and return the time to go on at."""
        index, due = partition.index, partition.tombstones.due()
        if due <= wall:
            self._partitions.change(partition.number).tombstones.expire(wall)
            return wall
        expired: list[tuple[int, bytes]] = []
        for range_ in index.ranges(ENDED):
            age = self._age_ns(range_.removeprefix(ENDED), is_short_of_space)
            keys = index.first(range_, 1)
            if keys and parsed(keys[0])[0] + age <= wall:
                keys = index.first(range_, FAMILIES_AT_ONCE)
            for key in keys:
                ended = parsed(key)[0]
                if ended + age > wall:
                    due = min(due, ended + age)
                    break
                expired.append((ended, key))
        rows = size = 0
        for _, key in sorted(expired)[:FAMILIES_AT_ONCE]:
            if rows < ROWS_PER_STEP and size < BYTES_PER_STEP:
                deleted = self._delete(self._partitions.change(partition.number), key)
                rows, size = rows + len(deleted), size + sum(deleted)
        return wall if expired else due

    def _delete(self, partition: Partition, entry: bytes) -> list[int]:
        """Delete a family, and return the size of each row, as far as that had to be read."""
        head, sizes = parsed(entry)[1], []
        found = partition.index.paged_out(head)
        if found is not None and entry in found.entries:
            for task, paged_out in family_of(partition, head, found).items():
                partition.feeds.remove_paged_out(task)
                prefix = tables.prefix_of(task)
                rows = [(prefix + bytes((letter,)), b"") for letter in paged_out.rows]
                for key, value in rows or partition.rows_of(task, paged_out):
                    partition.rows.changes[key] = None
                    sizes.append(len(value))
                partition.remove_entries(task, paged_out)
        partition.index.discard(entry)
        return sizes
