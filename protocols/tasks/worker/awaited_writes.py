"""Which blackboard writes the attempts at this peer wait for, and which have not come in time.

A write nearly always arrives within milliseconds, so an attempt first waits where it is. If the
blackboard gives up, the worker gives the attempt back, and its task waits at its leader. One lost
write can hold up many tasks, so further attempts that need it go back at once. The ten
minutes for which a task waits count from when this peer first lacked the write, or the tasks of one
key would each wait that long in turn.
"""

from protocols.board_vectors import dated, dependencies_in, extended, joined, undated, vector_with
from protocols.signals import BoardCopy
from protocols.tasks.causes import awaited_by
from protocols.tasks.messages import Job
from protocols.tasks.state import missing_writes
from protocols.tasks.worker.jobs import HeldJob

LACKED_LIMIT = 256
"""For how many generations of writers a peer remembers since when it lacks their writes."""


class AwaitedWrites:
    """Tracks the blackboard writes that a worker's attempts wait for, and which are overdue."""

    def __init__(self, copy: BoardCopy | None) -> None:
        self._copy = copy
        self._overdue = b""
        self._readers: dict[bytes, dict[HeldJob, int]] = {}
        """By vector, the running attempts that wait for it, and since when."""
        self._lacked: dict[tuple[bytes, int], tuple[bytes, int]] = {}
        """By writer and generation, the first writes that have held up an attempt, and when."""

    def before_start(self, job: Job) -> bytes:
        """Return the writes without which a job must not start, and which this peer lacks."""
        if self._copy is None or not job.needs_writes:
            return b""
        waived = vector_with([it for it in dependencies_in(job.vector) if it.missed_ms])
        own = undated(job.vector) if job.is_behind else b""
        vectors = (job.inherits, *awaited_by(job.cause), own)
        lacking = [self._copy.awaited(joined(it, waived)) for it in vectors if it]
        return extended(b"", joined(*lacking))

    def of_reader(self, job: HeldJob) -> bytes:
        """Return the writes that a running attempt is waiting for."""
        return joined(*[vector for vector, jobs in self._readers.items() if job in jobs])

    def add_reader(self, job: HeldJob, vector: bytes, now: int) -> None:
        """Record that a running attempt has begun to wait for the writes in a version vector."""
        self._readers.setdefault(vector, {}).setdefault(job, now)

    def take_readers(self, vector: bytes) -> dict[HeldJob, int]:
        """Remove and return the attempts that have waited for a vector, with when they began."""
        return self._readers.pop(vector, {})

    def note_overdue(self, vector: bytes, wall_ms: int) -> None:
        """Remember that the blackboard writes in `vector` have not come in time.

        Further attempts that need them are then given back at once.
        """
        self._overdue = extended(dated(self._lacking(), wall_ms), dated(vector, wall_ms))

    def is_overdue(self, vector: bytes) -> bool:
        """Return whether `vector` needs writes of a writer whose earlier ones are overdue."""
        late = {(it.writer, it.generation) for it in dependencies_in(self._lacking())}
        return any((it.writer, it.generation) in late for it in dependencies_in(vector))

    def note_lacked(self, vector: bytes, now: int) -> bool:
        """Record that some writes hold up an attempt. Return whether any has for ten minutes."""
        assert self._copy is not None, "only a peer with a blackboard waits for writes"
        since = now
        for each in dependencies_in(self._copy.awaited(vector)):
            first = self._lacked.pop(chain := (each.writer, each.generation), None)
            if first is None or self._copy.includes(first[0]):
                first = vector_with([each]), now
            self._lacked[chain] = first
            since = min(since, first[1])
        while len(self._lacked) > LACKED_LIMIT:
            del self._lacked[next(iter(self._lacked))]
        return now - since >= missing_writes.PATIENCE_NS

    def _lacking(self) -> bytes:
        return b"" if self._copy is None else self._copy.awaited(self._overdue)
