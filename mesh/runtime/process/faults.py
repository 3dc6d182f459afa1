"""Separates the faults that a restart may cure from those that need a person."""

from mesh.storage.authority import NotAdmitted
from mesh.storage.errors import StorageForbidden
from protocols.errors import ConfigurationError, ResourceUnavailable, StorageCorrupt


def needs_repair(error: BaseException) -> bool:
    """Return whether an error needs a person, because every start would end with it again.

    That holds for a wrong configuration, and for storage that is corrupt or forbidden.
    """
    if isinstance(error, ResourceUnavailable):
        return False
    if isinstance(error, NotAdmitted) and error.kind == "not-yet-valid":
        return False  # A host may boot before its clock has been set.
    return isinstance(error, ConfigurationError | StorageCorrupt | StorageForbidden)
