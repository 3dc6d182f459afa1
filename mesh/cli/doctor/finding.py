"""What `mesh doctor` finds."""

from mesh.local.notices.finding import Finding, Level

__all__ = ["MIB", "Finding", "Level", "size"]

MIB = 1024 * 1024


def size(count: int) -> str:
    """Bytes as people read them."""
    for unit, least in (("GiB", MIB * 1024), ("MiB", MIB), ("KiB", 1024)):
        if count >= least:
            return f"{count / least:.1f} {unit}"
    return f"{count} B"
