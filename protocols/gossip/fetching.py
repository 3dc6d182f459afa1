"""Fetches the member records that neighbours have announced, each from one of them.

A large mesh floods only the ids of new records, so a record reaches each peer about once. This is
Plumtree's lazy push without its tree (Leitão et al. 2007), because records change the very view
from which peers compute the tree.

A neighbour that does not deliver is passed over for the next that has announced the record, after a
pause that grows. When none is left, differing view checksums bring the record by push-pull.

Invariants:
    gossip-fetches-bounded: the records that are being fetched have a limit.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from protocols.gossip.local_health import LocalHealth
from protocols.gossip.members import Roster
from protocols.gossip.messages import AskRecords, MemberVersion
from protocols.gossip.parameters import MEMBERS_LIMIT, GossipParameters
from protocols.machine import NEVER, Instant
from protocols.outbox import Outbox

SOURCES_LIMIT = 8
"""The most neighbours that are remembered as having one record."""
ATTEMPTS_LEAST = 4
"""How often a record is asked for, even if fewer neighbours have announced it."""


@dataclass(slots=True)
class Fetch:
    """A missing record. `sources` has the incarnation that each neighbour has announced."""

    sources: dict[bytes, int]
    asked: int = 0
    asked_at: Instant = 0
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
        """Ask `link` for those of its records that are newer, unless another has just been."""
        new, overdue = [], []
        for version in versions:
            peer = version.peer
            if not self._lacks(peer, version.incarnation):
                continue
            fetch = self._fetches.get(peer)
            if fetch is None:
                if len(self._fetches) < MEMBERS_LIMIT:
                    self._fetches[peer] = Fetch({link: version.incarnation})
                    new.append(peer)
            elif link in fetch.sources or len(fetch.sources) < SOURCES_LIMIT:
                fetch.sources[link] = version.incarnation
                if now - fetch.asked_at >= self._timeout_ns():
                    fetch.asked_at = now  # The other sources keep their turns, if this one lies.
                    overdue.append(peer)
        self._ask(new, now)
        if overdue:
            self._outbox.send(link, AskRecords(tuple(overdue)))

    def arrived(self, peer: bytes, incarnation: int, now: Instant) -> list[bytes]:
        """Take note of a member's new record, and return the neighbours that have it already.

        If a still newer one has been announced, that is asked for next.
        """
        fetch = self._fetches.pop(peer, None)
        if fetch is None:
            return []
        if newer := {link: it for link, it in fetch.sources.items() if it > incarnation}:
            self._fetches[peer] = Fetch(newer)
            self._ask([peer], now)
        elif not self._fetches:
            self.due = NEVER
        return [link for link, it in fetch.sources.items() if it == incarnation]

    def wake(self, now: Instant) -> None:
        """Ask the next source for each record that is overdue, or give it up."""
        self._fetches = {
            peer: fetch
            for peer, fetch in self._fetches.items()
            if fetch.again_at > now or fetch.asked < max(ATTEMPTS_LEAST, len(fetch.sources))
        }
        self._ask([peer for peer, fetch in self._fetches.items() if fetch.again_at <= now], now)
        self.due = min([fetch.again_at for fetch in self._fetches.values()], default=NEVER)

    def _lacks(self, peer: bytes, incarnation: int) -> bool:
        member = self._roster.members.get(peer)
        if member is not None:
            return member.record.incarnation < incarnation
        return peer != self._roster.me and peer not in self._roster.trust.outcasts

    def _timeout_ns(self) -> int:
        return self._health.scale(self._parameters.fetch_timeout_ns)

    def _ask(self, peers: list[bytes], now: Instant) -> None:
        timeout_ns = self._timeout_ns()
        by_source: dict[bytes, list[bytes]] = {}
        for peer in peers:
            fetch = self._fetches[peer]
            source = list(fetch.sources)[fetch.asked % len(fetch.sources)]
            by_source.setdefault(source, []).append(peer)
            fetch.again_at = now + (timeout_ns << min(fetch.asked // ATTEMPTS_LEAST, 3))
            fetch.asked, fetch.asked_at = fetch.asked + 1, now
            self.due = min(self.due, fetch.again_at)
        for source, wanted in by_source.items():
            self._outbox.send(source, AskRecords(tuple(wanted)))

    def check(self) -> None:
        """Assert the invariant in the module docstring."""
        assert len(self._fetches) <= MEMBERS_LIMIT, "gossip-fetches-bounded"
