"""How far the data for and from each peer is behind, while it is making progress.

A timeout assumes that messages travel at once. On a slow line, a request or its answer may wait in
a queue for minutes. So whoever waits for a peer adds `Lags.of` to its timeout, and neither repeats
nor gives up what is still on its way. The core measures the lags; see docs/design/membership.md.

A peer's *lag* is the longest wait of the messages for it, plus that of the messages from it. It
begins at 250 ms, and ends three seconds after the last progress, or 20 s if a long message is
unfinished. A lag changes these waits:

- A request to a leader, and a watch for a result: It is repeated, and given up, that much later. A
  task's deadline is not moved.
- A leader, for an attempt: The allowed silence and the timeout are that much longer.
- A peer, for an attempt at its remote worker: The timeout, and the time to stop, do not run while a
  message takes over 250 ms on that link and is moving (`remote/delays.py`). Heartbeats then list
  the attempt as waiting, so its leader waits too. Deadlines and leases are not moved.
- The HTTP gateway: Its 45 s for an answer start again whenever a client's 30 s do.
- A fetch of a blob, and the blackboard's anti-entropy: The member has that much longer to answer.
- Gossip: Each progress counts as an ack, unless the member is a suspect already.
- A client: Its peer's `pong` says `is_moving`, and the 30 s that it waits for an answer start
  again, for up to 15 minutes. So they do while a gateway's connection carries a long message.

Gossip also adds a member's measured round trip to the timeouts of its pings, if that is above
300 ms.
"""

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant

NOTICED_NS = 250 * MILLISECOND_NS
"""A message that is delivered faster causes no lag."""
LASTS_NS = 3 * SECOND_NS
"""A lag ends this long after the last progress of a late message."""
RESUMES_NS = 20 * SECOND_NS
"""A long message is given up after this long without progress. Finding a relay takes less."""
LAG_LIMIT_NS = 600 * SECOND_NS
"""No peer is waited for longer than this beyond a timeout, whatever it claims."""
PEERS_LIMIT = 4096
OUT, IN = range(2)


class _Lag(msgspec.Struct):
    """For each direction, the longest wait and when it stops counting."""

    waits_ns: list[int]
    ends: list[Instant]
    moved_at: Instant


class Lags:
    """For each peer, the longest waits in both directions since the line was last prompt.

    Their sum is at least the age of any request that is on its way, or whose answer is. On a line
    that is always full it stays bounded, so a lost request is still repeated.
    """

    def __init__(self) -> None:
        self._lags: dict[bytes, _Lag] = {}

    def __bool__(self) -> bool:
        """Return False if no peer has a lag. True may be out of date."""
        return bool(self._lags)

    def note(
        self, peer: bytes, way: int, waited_ns: int, is_unfinished: bool, now: Instant
    ) -> None:
        """Note that data has moved `OUT` or `IN`, and the age of the oldest message that way.

        If a long message `is_unfinished`, the lag outlasts a change of path.
        """
        lag = self._lags.get(peer)
        if lag is not None and max(lag.ends) <= now:
            del self._lags[peer]
            lag = None
        ends = now + (RESUMES_NS if is_unfinished else LASTS_NS)
        if waited_ns >= NOTICED_NS and (lag is not None or len(self._lags) < PEERS_LIMIT):
            lag = self._lags[peer] = lag or _Lag([0, 0], [0, 0], now)
            lag.waits_ns[way] = max(lag.waits_ns[way], waited_ns)
            lag.ends[way], lag.moved_at = ends, now
        elif lag is not None:
            lag.ends[way] = min(lag.ends[way], ends)

    def of(self, peer: bytes, now: Instant) -> int:
        """Return what to add to a timeout. Ask again when that is over, because it may grow."""
        lag = self._lags.get(peer)
        if lag is None or max(lag.ends) <= now:
            return 0
        return min(sum(lag.waits_ns) + now - lag.moved_at, LAG_LIMIT_NS)

    def postponed(self, peer: bytes, due: Instant, now: Instant) -> Instant:
        """Return when to look again at a timer that has gone off, or a past time if it holds."""
        lag_ns = self.of(peer, now)
        return min(due + lag_ns, now + LASTS_NS) if lag_ns else due

    def is_moving(self, now: Instant) -> bool:
        """Return whether any peer has a lag."""
        return any(self.of(peer, now) for peer in self._lags)

    def has_moved(self, peer: bytes, now: Instant) -> bool:
        """Return whether late data for or from a peer has made progress at this very instant."""
        return peer in self._lags and self._lags[peer].moved_at == now

    def forget(self, peer: bytes) -> None:
        """Drop the lag of a member that is gone."""
        self._lags.pop(peer, None)
