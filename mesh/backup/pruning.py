"""Deletes a mesh's old backups, and the files of those that were interrupted."""

import re
from collections.abc import Iterator

from mesh.archive.stores import Store
from mesh.backup import format as layout
from mesh.backup.format import BackupDamaged, BackupError, Manifest
from mesh.backup.reader import Backup, backup_ids
from mesh.backup.writer import backup_id
from protocols.machine import SECOND_NS

ABANDONED_NS = 24 * 3600 * SECOND_NS
"""Parts without a manifest are left for this long, because their backup may still be running."""


def prune(store: Store, taken: Manifest, keep: int) -> list[str]:
    """Keep `taken` and the backups before it, `keep` in all. Return the ids of the deleted ones.

    Those that have what `taken` lacks stay. So do those of other meshes, such as the one
    from which this mesh was restored, and those that a newer release wrote or this user may not
    read. One whose manifest is damaged does not count, and goes once `keep` newer ones exist.
    """
    own: list[Manifest] = []
    damaged: list[str] = []
    for backup in backup_ids(store):
        if _is_no_later(backup, taken.backup):
            try:
                manifest = Backup(store, backup).manifest
            except BackupDamaged:
                damaged.append(backup)
            except BackupError:
                continue
            else:
                if manifest.mesh == taken.mesh:
                    own.append(manifest)
    spared = _last_copies(own, taken)
    deleted = [each.backup for each in own[:-keep] if each.backup not in spared]
    deleted += [each for each in damaged if len(own) >= keep and each < own[-keep].backup]
    for backup in deleted:
        store.delete(layout.manifest_name(backup))
    for backup, name in _parts(store):
        if backup in deleted:
            store.delete(name)
    return sorted(deleted)


def _last_copies(own: list[Manifest], taken: Manifest) -> set[str]:
    """Return the newest whole backup, the newest sufficient one, and each absent laptop's last.

    Peers without replicas may never all be up together, so that no backup is ever whole.
    """
    kinds = [[each for each in own if each.is_whole], [each for each in own if each.is_sufficient]]
    kinds += [[it for it in own if peer in it.peers] for peer in taken.absent_without_replicas]
    return {backups[-1].backup for backups in kinds if backups}


def delete_abandoned(store: Store, mesh: bytes, now_wall_ns: int) -> None:
    """Delete the parts of a mesh's backups that have had no manifest for too long."""
    parts, complete = list(_parts(store)), backup_ids(store)
    newest_abandoned = backup_id(mesh, now_wall_ns - ABANDONED_NS)
    for backup, name in parts:
        if backup not in complete and _is_no_later(backup, newest_abandoned):
            store.delete(name)


def _is_no_later(backup: str, other: str) -> bool:
    """Return whether two ids name the same mesh, and the first is not the later one."""
    return backup <= other and layout.mesh_mark(backup) == layout.mesh_mark(other)


def _parts(store: Store) -> Iterator[tuple[str, str]]:
    """Yield the id of each part's backup, and the part's name."""
    for name in store.names(layout.DATA):
        if match := re.fullmatch(rf"({layout.ID_PATTERN})\.\d+", name):
            yield match[1], f"{layout.DATA}/{name}"
