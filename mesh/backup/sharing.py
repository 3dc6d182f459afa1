"""Tells the meshes apart whose backups share one folder or prefix."""

import contextlib

import msgspec

from mesh.archive.stores import Store
from mesh.backup.format import BackupError, mesh_mark
from mesh.backup.reader import Backup, backup_ids


class Series(msgspec.Struct, frozen=True):
    """The backups of one mesh in a store.

    Attributes:
        mark: The digits with which their ids end.
        backups: Their ids, oldest first.
        peers: The names of the peers in the newest one, if its manifest can be read.
    """

    mark: str
    backups: list[str]
    peers: list[str]

    def __str__(self) -> str:
        peers = f"peers {', '.join(self.peers)}; " if self.peers else ""
        return f"{self.mark} ({peers}newest backup {self.backups[-1]})"


def series_in(store: Store) -> dict[str, Series]:
    """Return the backups of each mesh by its mark."""
    ids: dict[str, list[str]] = {}
    for backup in backup_ids(store):
        ids.setdefault(mesh_mark(backup), []).append(backup)
    return {mark: Series(mark, own, _peers_in(store, own[-1])) for mark, own in ids.items()}


def _peers_in(store: Store, backup: str) -> list[str]:
    with contextlib.suppress(BackupError):
        return sorted(Backup(store, backup).manifest.peers.values())
    return []
