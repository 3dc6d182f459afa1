"""Fetches the member records that neighbours have announced, each from one of them.

A large mesh floods only the ids of new records, so a record reaches each peer about once. This is
Plumtree's lazy push without its tree (Leitão et al. 2007), because records change the very view
from which peers compute the tree.

A neighbour that does not deliver is passed over for the next that has announced the record, after a
pause that doubles. When none is left, differing view checksums bring the record by push-pull.

Invariants:
    gossip-fetches-bounded: the records that are being fetched have a limit.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from protocols.gossip.failure_detector import LocalHealth
from protocols.gossip.members import Roster
from protocols.gossip.messages import AskRecords, MemberVersion
from protocols.gossip.parameters import MEMBERS_LIMIT, GossipParameters
from protocols.machine import NEVER, Instant
from protocols.outbox import Outbox

SOURCES_LIMIT = 8
"""The most neighbours that are remembered as having one record."""


@dataclass(slots=True)
class Fetch:
    """A missing record. `sources` have announced it, and the first `asked` have been asked."""

    incarnation: int
    sources: list[bytes]
    asked: int = 0
    again_at: Instant = 0


class Fetches:
    """Asks for the records that this peer lacks, and tries other neighbours after a timeout."""

    def __init__(
        self, parameters: GossipParameters, health: LocalHealth, roster: Roster, outbox: Outbox
    ) -> None:
        self._parameters = parameters
        self._health = health
        self._roster = roster
        self._outbox = outbox
        self._fetches: dict[bytes, Fetch] = {}
        self.due = NEVER

    def announced(self, link: bytes, versions: Iterable[MemberVersion], now: Instant) -> None:
        """Ask `link` for those of its records that are newer, unless another is being asked."""
        new = []
        for version in versions:
            peer = version.peer
            if not self._lacks(peer, version.incarnation):
                continue
            fetch = self._fetches.get(peer)
            if fetch is not None and not self._lacks(peer, fetch.incarnation):
                del self._fetches[peer]
                fetch = None
            if fetch is None:
                if len(self._fetches) < MEMBERS_LIMIT:
                    self._fetches[peer] = Fetch(version.incarnation, [link])
                    new.append(peer)
            elif link not in fetch.sources and len(fetch.sources) < SOURCES_LIMIT:
                fetch.sources.append(link)
        self._ask(new, now)

    def arrived(self, peer: bytes) -> list[bytes]:
        """End the fetch of a member's record, and return the neighbours that have it already."""
        fetch = self._fetches.get(peer)
        if fetch is None or self._lacks(peer, fetch.incarnation):
            return []
        del self._fetches[peer]
        if not self._fetches:
            self.due = NEVER
        is_announced = self._roster.members[peer].incarnation == fetch.incarnation
        return fetch.sources if is_announced else []

    def wake(self, now: Instant) -> None:
        """Ask the next source for each record that is overdue, or give it up."""
        self._fetches = {
            peer: fetch
            for peer, fetch in self._fetches.items()
            if fetch.again_at > now or fetch.asked < len(fetch.sources)
        }
        self._ask([peer for peer, fetch in self._fetches.items() if fetch.again_at <= now], now)
        self.due = min([fetch.again_at for fetch in self._fetches.values()], default=NEVER)

    def _lacks(self, peer: bytes, incarnation: int) -> bool:
        member = self._roster.members.get(peer)
        if member is not None:
            return member.record.incarnation < incarnation
        return peer != self._roster.me and peer not in self._roster.trust.outcasts

    def _ask(self, peers: list[bytes], now: Instant) -> None:
        timeout_ns = self._health.scale(self._parameters.probe_timeout_ns)
        by_source: dict[bytes, list[bytes]] = {}
        for peer in peers:
            fetch = self._fetches[peer]
            by_source.setdefault(fetch.sources[fetch.asked], []).append(peer)
            fetch.again_at = now + (timeout_ns << min(fetch.asked, 3))
            fetch.asked += 1
            self.due = min(self.due, fetch.again_at)
        for source, wanted in by_source.items():
            self._outbox.send(source, AskRecords(tuple(wanted)))

    def check(self) -> None:
        """Assert the invariant in the module docstring."""
        assert len(self._fetches) <= MEMBERS_LIMIT, "gossip-fetches-bounded"
