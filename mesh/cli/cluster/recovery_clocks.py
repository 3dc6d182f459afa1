"""Keeps a recovery of the electors from starting at a log time that lost blocks may have used."""

from collections.abc import Collection, Sequence
from typing import Any

from protocols.errors import ConfigurationError
from protocols.voting.blocks import CLOCK_SLACK_MS

MARGIN_S = 2 * CLOCK_SLACK_MS / 1000
"""The last lost block may be ahead of the clocks by the slack, and the first new one behind."""
LAG_LIMIT_S = 10.0
"""The largest difference between clocks that a recovery waits out."""


def clock_lag_s(members: Sequence[dict[str, Any]], me: str, electors: Collection[str]) -> float:
    """Return how far the slowest new elector's clock is behind the fastest clock that is known.

    Args:
        members: The rows of ``peers``, which include the lost electors until they are forgotten.
        me: The name of the peer that has sent them. It is one of the new electors.
        electors: The ids of the new electors.

    Raises:
        ConfigurationError: It is too far behind to wait for.
    """
    known = [row for row in members if row.get("clock_ms") is not None]
    clocks = {row["id"]: (row["clock_ms"], row["name"]) for row in known}
    fast_ms, fast = max([(0, me), *clocks.values()])
    slow_ms, slow = min([(0, me), *(clocks[each] for each in electors if each in clocks)])
    lag_s: float = (fast_ms - slow_ms) / 1000
    if lag_s > LAG_LIMIT_S:
        raise ConfigurationError(
            f"the clock of {slow} is {lag_s:.0f} s behind that of {fast}, so fencing tokens could "
            "repeat after a recovery. Correct the wrong clock. If that was a lost elector's, wait "
            "for that long, and then pass --ignore-clocks"
        )
    return lag_s
