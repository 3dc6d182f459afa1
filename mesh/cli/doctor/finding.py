"""What `mesh doctor` finds."""

from mesh.local.notices.finding import Finding, Level

__all__ = ["MIB", "Finding", "Level"]

MIB = 1024 * 1024
