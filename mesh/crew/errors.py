"""The errors of a crew."""

from mesh import MeshError, NoPeer, Refused

PASSING = ("Unavailable", "NoQuorum", "Busy", "OutcomeUnknown", "Unreachable", "NoHolder")
"""The kinds of refusals that end by themselves when peers are back."""


class CrewError(MeshError):
    """A backlog, a setting or a repository cannot be used. The message says what to change."""


class Unreachable(MeshError):
    """A remote or a peer does not answer. The work that needs it waits, and is tried again."""


def is_passing(error: BaseException) -> bool:
    """Return whether an error is an outage of a remote or of peers, which is waited out."""
    if isinstance(error, Refused):
        return error.kind in PASSING
    return isinstance(error, Unreachable | NoPeer | TimeoutError)
