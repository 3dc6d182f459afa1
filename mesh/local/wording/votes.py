"""Says in words whom a vote relies on, for the command line and the web UI."""

from collections.abc import Sequence


def reliance(parties: Sequence[str]) -> str:
    """Describe the parties in `Decision.relies_on`."""
    who = parties[0] if len(parties) == 1 else f"each of {', '.join(parties)}"
    return f"{who} could have decided this vote alone"
