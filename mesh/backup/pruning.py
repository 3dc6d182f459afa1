"""Deletes a mesh's old backups, and the files of those that were interrupted."""

import contextlib
import re

from mesh.archive.stores import Store
from mesh.backup import format as layout
from mesh.backup.format import BackupError, Manifest
from mesh.backup.reader import Backup, backup_ids
from mesh.backup.writer import backup_id
from protocols.identity import peer_of_text
from protocols.machine import SECOND_NS

ABANDONED_NS = 24 * 3600 * SECOND_NS
"""Parts without a manifest are left for this long, because their backup may still be running."""


def prune(store: Store, taken: Manifest, keep: int) -> list[str]:
    """Keep `taken` and the backups before it, `keep` in all. Return the ids of the deleted ones.

    The newest backup that lacks nothing always stays. So do those of other meshes, such as the one
    from which this mesh was restored, and those whose manifest this release cannot read.
    """
    own: list[Manifest] = []
    names = store.names(layout.DATA)
    complete = backup_ids(store)
    for backup in complete:
        with contextlib.suppress(BackupError):
            manifest = Backup(store, backup).manifest
            if manifest.mesh == taken.mesh and backup <= taken.backup:
                own.append(manifest)
    whole = [each.backup for each in own if not (each.absent or each.missing_blobs)]
    deleted = [each.backup for each in own[:-keep] if each.backup not in whole[-1:]]
    for backup in deleted:
        store.delete(layout.manifest_name(backup))
    oldest_running = backup_id(peer_of_text(taken.mesh), taken.started_wall_ns - ABANDONED_NS)
    mesh = taken.backup.partition("-")[2]
    for name in names:
        if match := re.fullmatch(rf"({layout.ID_PATTERN})\.\d+", name):
            backup = match[1]
            is_abandoned = backup not in complete and backup < oldest_running
            if backup in deleted or (is_abandoned and backup.endswith(mesh)):
                store.delete(f"{layout.DATA}/{name}")
    return deleted
