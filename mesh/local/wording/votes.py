"""Says in words whom a vote relies on, for the command line and the web UI."""

from collections.abc import Sequence


def reliance(parties: Sequence[str]) -> str:
    """Describe the parties in `Decision.relies_on`."""
    who = parties[0] if len(parties) == 1 else f"each of {', '.join(parties)}"
    return f"{who} could have decided this vote alone"


def voter_name(peer: str, agent: str | None) -> str:
    """Name a voter, with the agent that has answered for it if that is known."""
    return f"{peer} ({agent})" if agent else peer


def missing_voters(electors: Sequence[str]) -> str:
    """Describe the `absent_electors` of a bill."""
    names = ", ".join(electors)
    return f"may be incomplete: what voters have spent at {names} is missing while they are away"
