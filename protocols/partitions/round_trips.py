"""The round trips between voters, by which a leader judges who is near a majority.

Each voter measures the way to the voters that share a partition with it, and includes its results
in its answers. So every voter knows the round trip between any two voters of its partitions.
A result is the least of the last minute's samples, because load only ever adds to a sample.

Gossip's measurements would not do. It probes each member too rarely in a large mesh, and a leader
also needs the round trip between its followers.
"""

from collections import deque
from collections.abc import Container, Iterable

from protocols.machine import MICROSECOND_NS, Instant
from protocols.outbox import Outbox
from protocols.partitions.messages import ROUND_TRIPS_LIMIT, Echo, EchoWanted

SAMPLES = 12
FIRST_SAMPLES = 3
"""A round trip is unknown until it has this many samples, which are taken with each heartbeat."""


class RoundTrips:
    """What this peer has measured, and what the other voters say that they have.

    Attributes:
        changes: Grows whenever a round trip may have changed.
    """

    def __init__(self, me: bytes, interval_ns: int, outbox: Outbox) -> None:
        self.changes = 0
        self._me = me
        self._interval_ns = interval_ns
        self._outbox = outbox
        self._samples_us: dict[bytes, deque[int]] = {}
        self._measured_us: dict[bytes, dict[bytes, int]] = {me: {}}
        self._due: Instant = 0

    def between_us(self, one: bytes, other: bytes) -> int | None:
        """Return the round trip between two peers, or None if neither has measured it."""
        found = [
            measured[far]
            for near, far in ((one, other), (other, one))
            if far in (measured := self._measured_us.get(near, {}))
        ]
        return min(found, default=None)

    def watch(self, peers: Iterable[bytes]) -> None:
        """Measure the way to these peers from now on, and forget all others."""
        self.changes += 1
        watched = sorted(peers)[:ROUND_TRIPS_LIMIT]
        samples, own = self._samples_us, self._measured_us[self._me]
        self._samples_us = {it: samples.get(it) or deque(maxlen=SAMPLES) for it in watched}
        self._measured_us = {it: self._measured_us.get(it, {}) for it in watched}
        self._measured_us[self._me] = {it: own[it] for it in watched if it in own}

    def tick(self, up: Container[bytes], now: Instant) -> None:
        """Ask for the samples that are due."""
        if is_due := self._due <= now:
            self._due = now + self._interval_ns
        for peer, samples in self._samples_us.items():
            # The answer to one more request brings the first results of the other peer.
            if (is_due or len(samples) <= FIRST_SAMPLES) and peer in up:
                self._outbox.send(peer, EchoWanted(now), prompt=True)

    def asked(self, peer: bytes, wanted: EchoWanted) -> None:
        """Answer another voter."""
        measured = tuple(self._measured_us[self._me].items())
        self._outbox.send(peer, Echo(wanted.sent_at, measured), prompt=True)

    def answered(self, peer: bytes, echo: Echo, now: Instant) -> None:
        """Take a sample, and the other voter's results."""
        samples = self._samples_us.get(peer)
        if samples is None or now < echo.sent_at:
            return
        self.changes += 1
        samples.append((now - echo.sent_at) // MICROSECOND_NS)
        self._measured_us[peer] = dict(echo.round_trips_us)
        if len(samples) >= FIRST_SAMPLES:
            self._measured_us[self._me][peer] = min(samples)
