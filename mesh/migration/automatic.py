"""Migrates a folder before its peers start. In a current folder this costs a look at its files."""

import sys
from collections.abc import Callable

from mesh.migration.versions import is_old
from mesh.storage.folder import MeshFolder


def _say(text: str) -> None:
    sys.stderr.write(f"mesh: {text}\n")


def migrate_if_needed(folder: MeshFolder, progress: Callable[[str], None] = _say) -> None:
    """Migrate a folder of an earlier release, or finish a migration that was interrupted.

    Raises:
        ConfigurationError: The folder does not hold the whole mesh, or its peers still run.
        StorageCorrupt: A journal is damaged.
        StorageFailed: The disk refused.
    """
    places = [folder.peer_folder(entry.name) for entry in folder.peers()]
    is_untouched = not any(place.store.exists() for place in places)
    if (is_untouched and any(map(is_old, places))) or folder.migrating.exists():
        from mesh.migration.upgrade import migrate  # Other starts need not import all this.

        report = migrate(folder, progress=progress)
        for line in report.lines() if report.migrated else ():
            progress(line)
