"""The errors of a crew."""

from mesh import MeshError


class CrewError(MeshError):
    """A backlog, a setting or a repository cannot be used. The message says what to change."""


class Unreachable(MeshError):
    """A remote does not answer. The work that needs it waits, and is tried again."""
