"""What can go wrong with an archive or a query."""

from mesh.local.errors import MeshError


class ArchiveError(MeshError):
    """An archive cannot be used as it is, and trying again will not help."""


class StoreUnavailable(MeshError):
    """The folder or the bucket of an archive has failed. A later try may succeed."""


class InvalidQuery(MeshError):
    """DuckDB cannot run a query, or the query is not a single SELECT."""
