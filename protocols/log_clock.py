"""The date by which an elector proposes and judges blocks, so that one wrong clock ends no lease.

A lease lasts from the time of its block. Electors refuse a block from the future, but cannot tell
one from a slow clock from one that was delayed. So a slow clock is corrected at its own elector,
which goes by the latest time that a majority of the electors' clocks has reached. An honest clock
is among those, and a reading can only be late, so this never passes all honest clocks.

Fewer than three electors cannot outvote each other, and tolerate no liar either. They go by the
date of their tasks (`protocols/majority_clock.py`), and by the clocks of the partitions' voters.

In a mesh that forwards, gossip probes only neighbours, so the electors ping each other. That also
keeps their links open, and a vote waits for no dial between them.
"""

from collections.abc import Callable, Sequence

import msgspec

from protocols.machine import SECOND_NS, Now
from protocols.neighbours import NO_FORWARDING, Overlay
from protocols.signals import OUTVOTING_CLOCKS, ReplicaPeers

READ_NS = 20 * SECOND_NS
"""How often an elector reads the clocks that count, in a mesh that forwards."""


class LogClock(msgspec.Struct, frozen=True):
    """What one elector knows of clocks.

    Attributes:
        offset_ns: Returns how far a member's wall clock was ahead of this peer's monotonic clock
            at its last ack, or None.
        task_date: Returns an instant with the date that tasks go by.
        holders: Returns who holds the partitions.
        overlay: Says whether the mesh forwards.
    """

    me: bytes
    offset_ns: Callable[[bytes], int | None]
    task_date: Callable[[Now], Now]
    holders: Callable[[], Sequence[ReplicaPeers]]
    overlay: Overlay = NO_FORWARDING

    def date(self, electors: Sequence[bytes], now: Now) -> Now:
        """Return an instant with the date that the log goes by."""
        if len(electors) < OUTVOTING_CLOCKS:
            now = self.task_date(now)
        witnesses, own = self.witnesses(electors), now.wall_ns - now.monotonic_ns
        ahead = sorted(it for it in map(self.offset_ns, witnesses) if it is not None and it > own)
        majority = len(witnesses) // 2 + 1
        if len(ahead) < majority:
            return now
        return Now(now.monotonic_ns, now.monotonic_ns + ahead[-majority])

    def unread(self, electors: Sequence[bytes]) -> list[bytes]:
        """Return the peers whose clocks count, and have not been read yet."""
        return [
            it for it in self.witnesses(electors) if it != self.me and self.offset_ns(it) is None
        ]

    def witnesses(self, electors: Sequence[bytes]) -> Sequence[bytes]:
        """Return the peers whose clocks count."""
        if len(electors) >= OUTVOTING_CLOCKS:
            return electors
        voters = sorted({peer for each in self.holders() for peer in each.voters})
        return voters if len(voters) >= OUTVOTING_CLOCKS else ()
