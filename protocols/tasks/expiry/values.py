"""Values that a partition deletes at a given time; see docs/reference/formats.md.

    K/HASH         a value, under the hash of its name
    X/TIME HASH    the hashes of the values that are deleted at that time

The ids of topics' events, the balances of runs' and chains' budgets, the receipts of spending
reports and the claims of write-backs are such values. The name of an event's id begins with its
topic, and all other names with a zero byte, so they cannot collide.
"""

from hashlib import blake2b

from protocols.machine import SECOND_NS, Now
from protocols.tasks.expiry.sweeper import Sweeper
from protocols.tasks.parameters import NEVER
from protocols.tasks.rows.index import NUMBER_LENGTH, number_key
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.rows import PartitionRows

VALUES, EXPIRIES = b"K/", b"X/"
HASH_LENGTH = 32
ROWS_PER_STEP, BATCHES_PER_STEP = 1024, 128


def hash_of(name: str) -> bytes:
    """Return what stands for a name of any length in the key of a row."""
    return blake2b(name.encode(), digest_size=HASH_LENGTH // 2).hexdigest().encode()


def expire_at(rows: PartitionRows, hashes: list[bytes], wall_ns: int) -> None:
    """Store when some new values are deleted. The caller tells `ExpiringValues.watch` of it."""
    rows.changes[EXPIRIES + number_key(wall_ns) + hashes[0]] = b"".join(hashes)


class ExpiringValues(Sweeper):
    """Stores named values in the partitions that are led here, and deletes them in time."""

    pause_ns = SECOND_NS

    def get(self, partition: int, name: str) -> bytes | None:
        """Return the value that `put` has stored under a name, or None."""
        return self._partitions.by_number[partition].rows.get(VALUES + hash_of(f"\0{name}"))

    def put(self, partition: int, name: str, value: bytes | None, for_ns: int, now: Now) -> None:
        """Store a named value in a partition, and delete it `for_ns` after its first write."""
        rows, hashed = self._partitions.change(partition).rows, hash_of(f"\0{name}")
        if rows.get(VALUES + hashed) is None:
            expire_at(rows, [hashed], now.latest_wall_ns + for_ns)
            self.watch(partition, now.latest_wall_ns + for_ns, now)
        rows.changes[VALUES + hashed] = value

    def revise(self, partition: int, name: str, value: bytes) -> None:
        """Replace a value that `put` has stored, without changing when it expires."""
        self._partitions.change(partition).rows.changes[VALUES + hash_of(f"\0{name}")] = value

    def _next_expiry(self, led: Partition, now: Now) -> int:
        return min([_time_in(key) for key, _ in led.rows.first(EXPIRIES, 1)], default=NEVER)

    def _delete_portion(self, led: Partition, now: Now) -> None:
        rows, count = led.rows, 0
        for key, hashes in rows.first(EXPIRIES, BATCHES_PER_STEP):
            if _time_in(key) > now.certain_wall_ns or count >= ROWS_PER_STEP:
                break
            rows.changes[key] = None
            for at in range(0, len(hashes), HASH_LENGTH):
                rows.changes[VALUES + hashes[at : at + HASH_LENGTH]] = None
                count += 1


def _time_in(key: bytes) -> int:
    return int(key.removeprefix(EXPIRIES)[:NUMBER_LENGTH], 16)
