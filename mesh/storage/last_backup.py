"""The note of when the last sufficient backup through a mesh folder began, for its metrics."""

from pathlib import Path

from mesh.storage.files import write_atomically

FILE = "last-backup"


def note_backup(folder: Path, started_s: int) -> None:
    """Note a backup that counts for the alert, with its start in seconds since 1970."""
    write_atomically(folder / FILE, b"%d\n" % started_s)


def last_backup_s(folder: Path) -> float:
    """Return the noted time, or 0 if there is none."""
    try:
        return float((folder / FILE).read_bytes())
    except (OSError, ValueError):
        return 0
