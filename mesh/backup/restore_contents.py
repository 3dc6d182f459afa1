"""What the first peer of a restored mesh starts with. The simulator restores with this too.

A peer without the right to hold replicas is listed as `untrusted` in the manifest. It contributes
its blobs, the tasks of its local store that no other peer has, and signed writes to the blackboard.
Its specs of skills and its other records are left out.

A peer that was away for long may still hold a value whose tombstone the others have collected. A
restore leaves a value out if one trusted peer, or f + 1 members, have seen it, no longer hold it,
and have collected garbage beyond that write.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from typing import Any

import msgspec

from mesh.backup import restore_journal
from mesh.backup.format import CONTENTS, BackupError
from mesh.backup.reader import Backup
from mesh.backup.restore_board import OldBoard
from mesh.backup.restore_report import Survey
from mesh.core.routing import LOG, TASKS
from mesh.storage.version_file import require_readable
from protocols.blackboard import update_order
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.founding import check_numbers, found
from protocols.partitions.membership.members import site_at
from protocols.partitions.routes import Generation
from protocols.partitions.storage.layout import ReplicaRecord
from protocols.partitions.storage.store import Change, ChangeRows, Write
from protocols.reactions.share import restored_row
from protocols.tasks.placement.pause import PAUSED
from protocols.tasks.rows.tables import Row, register_row
from protocols.tokens.rows import DESCRIPTIONS, EXPIRIES, STATUSES
from protocols.voting.blocks import GENESIS, TOKENS_PER_MS
from protocols.voting.electorate import EXPECTED_KEY
from protocols.wire import encode

WRITE_BYTES = 4 * 1024 * 1024
"""About how much goes into the store in one transaction."""
_PAUSE_ROW = register_row(PAUSED, encode(True))


class Contents:
    """The rows and records that a backup turns into.

    Attributes:
        board: The blackboard, which has to be signed for the new mesh.
    """

    def __init__(
        self, backup: Backup, is_paused: bool, now_ms: int, entropy: Callable[[int], bytes]
    ) -> None:
        self._backup, self._manifest = backup, backup.manifest
        self._is_paused = is_paused
        require_readable(self._manifest.mesh_version, "the backup")
        check_numbers(self._manifest.partitions, self._manifest.replicas)
        self._ledger = restore_journal.read_ledger(backup)
        self._now_ms = self._checked_time_ms(now_ms)
        self._electors = restore_journal.former_electors(self._manifest, self._ledger)
        # An estimate holds no vote back, because that mesh may have had a single elector.
        self._votes_wait = self._electors > 1 and self._manifest.electors > 0
        self._head = entropy(len(GENESIS))
        self._local = restore_journal.LocalStores(backup)
        self.board = OldBoard(backup, entropy)
        self._board_vector = self.board.vector()
        self._survey = Survey(self._local.tasks.values())

    def _checked_time_ms(self, now_ms: int) -> int:
        tokens = [version for _, _, version in self._ledger.entries]
        tokens += [lease.token for _, lease in self._ledger.leases]
        ended_ms = self._manifest.ended_wall_ns // MILLISECOND_NS
        newest_ms = max(ended_ms, max(tokens, default=0) // TOKENS_PER_MS)
        if now_ms < newest_ms:
            raise BackupError(
                f"this host's clock is {(newest_ms - now_ms) / 1000:.1f} s behind the backup, so "
                "fencing tokens would repeat. Correct the clock, or wait for that long"
            )
        return now_ms

    def rows(self, partition: int) -> Iterator[Row]:
        """Yield a partition's rows, without the registry of the old mesh's access tokens."""
        rows = ((row.key, row.value) for row in self._backup.rows(partition))
        for key, value in self._survey.watch(rows):
            if key != _PAUSE_ROW[0] and not key.startswith((STATUSES, DESCRIPTIONS, EXPIRIES)):
                yield key, restored_row(key, value, self._board_vector)
        if self._is_paused:
            yield _PAUSE_ROW

    def founding(self, peer: bytes) -> Write:
        """Return the write that gives a peer's empty store the only replica of each partition."""
        manifest = self._manifest
        # The positions in channels and feeds begin with the generation, and must keep growing.
        generation = Generation(max(manifest.generations) + 1, 0)
        numbers = manifest.partitions, manifest.replicas
        return found(peer, [site_at(peer, "", ())], *numbers, generation=generation)

    def writes(self, replicas: Iterable[ReplicaRecord]) -> Iterator[Write]:
        """Yield the writes that fill those replicas."""
        for replica in replicas:
            for changes in _batches(self.rows(replica.partition)):
                yield Write((ChangeRows(replica.rows_space, changes),), sync=False)
        yield Write((), sync=True)

    def awaited_peers(self) -> list[bytes]:
        """Return the old peers that tasks would wait for. Call `report` first."""
        return list(self._survey.named_peers | self._survey.busy_peers)

    def records(self) -> dict[str, Iterable[msgspec.Struct]]:
        """Return the journal's records that need no key, by state machine."""
        start = restore_journal.log_start(
            self._ledger, self._now_ms, self._electors, self._head, self._votes_wait
        )
        return {TASKS: self._local.records(), LOG: [start]}

    def report(self) -> dict[str, Any]:
        """Describe the restore. Call it once, after all rows have been read."""
        manifest = self._manifest
        taken = datetime.fromtimestamp(manifest.started_wall_ns // SECOND_NS, UTC)
        return {
            "backup": manifest.backup,
            "taken": taken.isoformat(),
            "old_mesh": manifest.mesh,
            "absent": manifest.absent,
            "missing_blobs": manifest.missing_blobs,
            "paused": self._is_paused,
            "board_keys": self.board.count_keys(),
            "board_rejected": self.board.rejected,
            "strong_keys": sum(
                key != EXPECTED_KEY and not key.startswith(update_order.PREFIX)
                for key, _, _ in self._ledger.entries
            ),
            "electors": self._electors,
            "votes_wait": self._votes_wait,
            "blobs": sum(part.rows for part in manifest.sections.get(CONTENTS, ())),
            **self._survey.finish(),
        }


def _batches(rows: Iterable[Row]) -> Iterator[tuple[Change, ...]]:
    batch: list[Change] = []
    size = 0
    for key, value in rows:
        batch.append(Change(key, value))
        if (size := size + len(key) + len(value)) >= WRITE_BYTES:
            yield tuple(batch)
            batch, size = [], 0
    if batch:
        yield tuple(batch)
