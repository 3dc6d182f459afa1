"""Returns the unused pages of a stopped peer's store or journal to the file system.

SQLite's ``VACUUM`` is one transaction, so it can be interrupted at any moment. It keeps the file's
inode, so the store does not count as a copy afterwards (`stamp.py`).
"""

import contextlib
import shutil
import sqlite3
from pathlib import Path

from mesh.definitions.quantities import size_text
from mesh.storage.database import Database, FileKind
from mesh.storage.errors import StorageFailed
from mesh.storage.schema import version_of

COPIES = 2
"""SQLite writes the data to a temporary file, and from there to its write-ahead log."""


def compact_store(path: Path, kind: FileKind) -> None:
    """Rewrite a store without its unused pages. The caller holds the lock of its folder.

    Raises:
        StorageFailed: The disk refused, or has too little room for the rewrite.
        StorageCorrupt: The store is damaged.
        ConfigurationError: A newer release wrote it.
    """
    with contextlib.closing(Database(path, kind)) as database:
        try:
            version_of(database)
            _require_room(database)
            # A rewrite could turn damage that the peer would notice into rows that are just absent.
            if (finding := database.execute("PRAGMA quick_check(1)").fetchall()[0][0]) != "ok":
                raise database.damaged(" ".join(finding.split()))
            _vacuum(database)
        except (sqlite3.Error, OSError) as error:
            raise database.judge("compact", error) from error


def _require_room(database: Database) -> None:
    pages, unused, page_bytes = (
        database.execute(f"PRAGMA {name}").fetchall()[0][0]
        for name in ("page_count", "freelist_count", "page_size")
    )
    needed, free = COPIES * (pages - unused) * page_bytes, shutil.disk_usage(database.path).free
    if free < needed:
        raise StorageFailed(
            f"cannot compact {database.path}: that needs {size_text(needed)} for a while, and "
            f"its disk has {size_text(free)} free; delete more data or free some space first"
        )


def _vacuum(database: Database) -> None:
    # The system's temporary folder may be small, or less protected than the peer's.
    folder = str(database.path.resolve().parent).replace("'", "''")
    database.execute(f"PRAGMA temp_store_directory='{folder}'")
    try:
        database.execute("PRAGMA synchronous=FULL")
        database.execute("VACUUM")
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    finally:
        database.execute("PRAGMA temp_store_directory=''")  # It applies to the whole process.
