"""Computes the rows of the new partitions from the state of the old peers. It touches no file."""

from collections.abc import Callable, Sequence

from mesh.migration.duplicates import merge
from mesh.migration.members import Member, Members
from mesh.migration.old_journals import PeerState
from mesh.migration.old_records import Reader
from mesh.migration.registers import read_registers
from mesh.migration.report import Duplicate, Report
from mesh.migration.rows import rows_by_partition
from mesh.migration.shards import Shards
from protocols.machine import Now
from protocols.partitions.storage.store import Change


class Import:
    """The state of a whole mesh, checked for completeness.

    Attributes:
        revoked: The peers that were revoked.
    """

    def __init__(
        self,
        mesh: bytes,
        peers: Sequence[PeerState],
        others: Sequence[Member],
        without: Sequence[str],
    ) -> None:
        """Take the peers whose state is here, `others` that the folder names, and `--without`.

        Raises:
            ConfigurationError: The state of another member is missing.
        """
        self._mesh = mesh
        self._reader = Reader()
        self._members = Members(mesh, peers, others)
        self.revoked = self._members.revoked
        self._peers = [peer for peer in peers if peer.id not in self.revoked]
        self._shards = Shards(self._peers, self.revoked, self._reader)
        self._absent = self._members.check_absent(self._shards.holders(), without)

    def rows(
        self, partitions: int, now: Now, progress: Callable[[str], None]
    ) -> tuple[list[list[Change]], Report]:
        """Return the rows of each partition, and a report on them."""
        progress("migrating: restoring the tasks from their records")
        sources = self._shards.sources(now)
        for source in sources:
            if source.copies:
                kind = "replicated" if source.founded else "unreplicated"
                owner = self._label(source.owner)
                progress(f"migrating: {kind} tasks of {owner}: {len(source.copies)}")
        copies, renamed = merge(sources, now.wall_ns)
        registers = read_registers(self._mesh, self._peers, self._reader, now)
        duplicates = [
            Duplicate(each.task, each.renamed, self._label(each.owner), each.skill, each.state)
            for each in renamed
        ]
        report = Report(
            partitions=partitions,
            tasks=len(copies),
            undecided=sum(copy.task.end is None for copy in copies.values()),
            registers=len(registers),
            duplicates=duplicates,
            paused=self._shards.paused,
            without=[member.label for member in self._absent],
            without_majority=[self._label(shard) for shard in self._shards.without_majority()],
            skipped=self._reader.skipped,
        )
        return rows_by_partition(copies, registers, partitions), report

    def _label(self, peer: bytes) -> str:
        return self._members.describe(peer).label
