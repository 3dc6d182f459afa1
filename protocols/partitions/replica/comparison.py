"""Comparing the replicas of a partition by their checksums at one log index."""

from protocols.errors import Refused
from protocols.machine import SECOND_NS, Instant
from protocols.partitions.events import ReplicasCompared
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.storage.layout import ChecksumRequest
from protocols.raft.events import Refusal
from protocols.raft.replica import Replica
from protocols.wire import encode


class Comparison:
    """Collects checksums at the leader, for one comparison at a time."""

    def __init__(
        self, partition: int, raft: Replica, context: ReplicaContext, is_reported: bool = True
    ) -> None:
        self._is_reported = is_reported
        self._partition = partition
        self._raft = raft
        self._context = context
        self._index: int | None = None
        self._until = 0
        self._awaited: list[bytes] = []
        self._checksums: list[tuple[bytes, bytes]] = []
        self.last = ReplicasCompared(partition, 0, ())
        """The last comparison that has ended. Its index is 0 if there was none."""

    @property
    def is_under_way(self) -> bool:
        """Whether a comparison has started and not ended."""
        return self._index is not None

    def awaits(self, replica: bytes) -> bool:
        """Return whether a replica has yet to give its checksum."""
        return replica in self._awaited

    def start(self, replicas: list[bytes], now: Instant) -> None:
        """Have all replicas compute their checksums, and wait for the given ones.

        Raises:
            Refused: A comparison or a transfer of leadership is under way.
        """
        index = None if self._index is not None else self._raft.propose(encode(ChecksumRequest()))
        if index is None or isinstance(index, Refusal):
            raise Refused(
                "Busy",
                f"partition {self._partition} is comparing its replicas or changing its leader; "
                "try again shortly",
                SECOND_NS,
            )
        self._index, self._awaited, self._checksums = index, replicas, []
        self._until = now + self._context.parameters.replace_ns

    def reported(self, replica: bytes, index: int, digest: bytes) -> None:
        """Take the checksum of a replica."""
        if index == self._index and replica in self._awaited:
            self._awaited.remove(replica)
            if digest:
                self._checksums.append((replica, digest))
            if not self._awaited:
                self.end()

    def tick(self, now: Instant) -> None:
        """Stop waiting for a replica that would be replaced by now if it were silent."""
        if self._until <= now:
            self.end()

    def end(self) -> None:
        """Report the checksums that have come, if a comparison is under way."""
        if self._index is not None:
            checksums = tuple(sorted(self._checksums))
            self.report(ReplicasCompared(self._partition, self._index, checksums))
            self._index = None

    def report(self, result: ReplicasCompared) -> None:
        """Make a result the last one."""
        self.last = result
        if self._is_reported:
            self._context.outbox.emit(result)
