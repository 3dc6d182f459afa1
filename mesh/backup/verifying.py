"""Reads a whole backup as a restore would, without a mesh."""

from itertools import chain, pairwise

from mesh.backup.reader import Backup
from mesh.backup.restore_journal import read_ledger
from mesh.core.routing import BLOBS, BOARD, TASKS
from protocols.blobs.naming import hashes_of, name_of
from protocols.blobs.records import ShelvedBlob


def verify(backup: Backup) -> None:
    """Check that all files are intact, that all records decode, and that no blob is missing.

    Of a backup that `is_locked`, only the first can be checked.

    Raises:
        BackupError: It names the first damage.
    """
    if backup.is_locked:
        for part in chain.from_iterable(backup.manifest.sections.values()):
            backup.stored(part)
        return
    for partition in range(backup.manifest.partitions):
        if any(one.key >= other.key for one, other in pairwise(backup.rows(partition))):
            raise backup.damaged(f"the rows of partition {partition} are out of order")
    read_ledger(backup)
    listed: set[bytes] = set()
    for peer in backup.manifest.peers:
        for machine in (TASKS, BOARD, BLOBS):
            records = backup.records(machine, peer)
            listed.update(each.blob for each in records if isinstance(each, ShelvedBlob))
    for row in backup.blobs():
        if name_of(len(row.value), hashes_of(row.value)) == row.key:
            listed.discard(row.key)
    if listed:
        raise backup.damaged(f"the blob {min(listed).hex()} is missing or has the wrong content")
