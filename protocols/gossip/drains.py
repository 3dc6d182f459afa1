"""The table of recently drained peers, so that no peer waits for their local stores.

A member notes a drain when it gets the leaving record, and push-pull repairs the rest. The entries
outlive that record, and reach peers that join later. They cannot travel as the signed record,
because its credential expires. So they are taken only from members that may hold replicas, which
are trusted with all tasks anyway.

Entries are numbered in the order in which drains were noted, like a Lamport clock, and the highest
numbers are kept. Merging takes maxima, so all members end up with the same entries.

A leaving record says whether its peer was drained. All peers remember the same last 256 drained
peers, with the boot in which each left.
"""

import hashlib
from collections.abc import Iterable

from protocols.gossip.messages import DRAINS_LIMIT, DrainedPeer
from protocols.gossip.parameters import INCARNATION_LIMIT, VIEW_BYTES
from protocols.gossip.records import DrainsKept
from protocols.outbox import Outbox
from protocols.signals import DrainsKnown
from protocols.wire import encode


class Drains:
    """A bounded table of drained peers.

    Attributes:
        entries: One for each peer, the oldest first.
        checksum: A hash of the entries, or 0 if there are none.
    """

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self.entries: tuple[DrainedPeer, ...] = ()
        self.checksum = 0

    def note(self, peer: bytes, boot: int) -> None:
        """Record a peer's own announcement that it has handed over all its work in this boot."""
        if not any(each.peer == peer and each.boot >= boot for each in self.entries):
            last = self.entries[-1].number if self.entries else 0
            self.merge((DrainedPeer(peer, boot, min(last + 1, INCARNATION_LIMIT)),))

    def merge(self, entries: Iterable[DrainedPeer]) -> None:
        """Merge entries into the table, and persist and report those that are new."""
        before = set(self.entries)
        self.restore(entries)
        if new := tuple([each for each in self.entries if each not in before]):
            self._outbox.persist(DrainsKept(new))
            self.report()

    def restore(self, entries: Iterable[DrainedPeer]) -> None:
        """Merge entries without persisting or reporting them. Evict the oldest over the limit."""
        by_peer = {each.peer: each for each in self.entries}
        for entry in entries:
            known = by_peer.get(entry.peer, entry)
            boot, number = max(known.boot, entry.boot), max(known.number, entry.number)
            by_peer[entry.peer] = DrainedPeer(entry.peer, boot, number)
        ordered = sorted(by_peer.values(), key=lambda each: (each.number, each.peer))
        self.entries = tuple(ordered[-DRAINS_LIMIT:])
        digest = hashlib.blake2b(encode(self.entries), digest_size=VIEW_BYTES).digest()
        self.checksum = int.from_bytes(digest, "big") if self.entries else 0

    def report(self) -> None:
        """Tell the other protocols which peers were drained, if any were."""
        if self.entries:
            self._outbox.emit(DrainsKnown(tuple([(each.peer, each.boot) for each in self.entries])))

    def check(self) -> None:
        """Assert that the table is bounded."""
        assert len(self.entries) <= DRAINS_LIMIT, "gossip-drains-bounded"
