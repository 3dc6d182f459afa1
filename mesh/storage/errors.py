"""The error of a disk that does not do what it is asked."""

from protocols.errors import MeshError


class StorageFailed(MeshError):
    """The disk refused a write or a read; the peer must stop, and nothing was acknowledged.

    What the file holds up to that moment stays readable at the next start.
    """


class StorageForbidden(StorageFailed):
    """This user may not write the file, or its file system is read-only."""
