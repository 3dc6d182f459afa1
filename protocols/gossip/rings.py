"""Chooses a peer's neighbours, as in Rapid (Suresh et al. 2018, section 4.1).

Every live member has a place on each of a few rings. Its neighbours are the members before and
after it, so a join or a death changes two neighbours on each ring. Together the rings form an
expander, in which any two of a thousand members are about four hops apart.

Deviations from Rapid: peers do not agree on their views, so two may briefly differ on being
neighbours. A place is the hash of the issuer's signature on the member's credential, which a
newcomer cannot predict from its key. An outbound-only member is on no ring while one of its relays
is. It is a leaf, whose only neighbours are those relays.

While the rings could hold all members as neighbours, every member is a neighbour.

Invariants:
    gossip-rings-hold-the-live: each live member is a leaf, or has one place on every ring.
"""

import hashlib
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable
from functools import lru_cache

from protocols.credentials import decode_chain
from protocols.errors import Malformed
from protocols.gossip.local_health import LocalHealth
from protocols.gossip.messages import MemberRecord
from protocols.gossip.parameters import MEMBERS_LIMIT
from protocols.machine import SECOND_NS
from protocols.versions import JOINING

PLACE_BYTES = 8


@lru_cache(2 * MEMBERS_LIMIT)
def places_of(peer: bytes, credential: bytes, rings: int) -> tuple[bytes, ...]:
    """Return a member's entry on each ring: its place, followed by its id."""
    try:
        salt = decode_chain(credential)[0].peer.signature
    except Malformed:
        salt = b""  # Admission refuses such a record.
    digest = hashlib.shake_128(salt + peer).digest(PLACE_BYTES * rings)
    return tuple(digest[at : at + PLACE_BYTES] + peer for at in range(0, len(digest), PLACE_BYTES))


class Rings:
    """The live members on their rings, this peer among them. Implements `Overlay`.

    Attributes:
        stranger: See `Overlay`. Anti-entropy draws it.
        has_changed: Whether the neighbours may differ from those that were last reported.
    """

    def __init__(
        self, me: bytes, count: int, alive: Callable[[], tuple[bytes, ...]], health: LocalHealth
    ) -> None:
        """Take this peer's id, the number of rings, and the query for the other live members."""
        self._health = health
        self._me = me
        self._alive = alive
        self._rings: list[list[bytes]] = [[] for _ in range(count)]
        self._places: dict[bytes, tuple[bytes, ...]] = {}
        """The entries of the members that are on the rings."""
        self._outbound_only: dict[bytes, MemberRecord] = {}
        self._leaves: dict[bytes, tuple[bytes, ...]] = {}
        """The relays of each leaf that are on the rings."""
        self._is_joining = True
        self._neighbours: tuple[bytes, ...] | None = None
        self._branches: tuple[bytes, ...] | None = None
        self.stranger: bytes | None = None
        self.has_changed = False

    # Queries

    @property
    def is_sparse(self) -> bool:
        """Whether only some members are neighbours."""
        return len(self._places) + len(self._leaves) > 2 * len(self._rings) + 1

    @property
    def forwards(self) -> bool:
        """See `Overlay`. A newcomer forwards nothing until it has learned the mesh's version."""
        return self.is_sparse and not self._is_joining

    @property
    def patience_ns(self) -> int:
        """See `Overlay`."""
        score = self._health.score
        return score * SECOND_NS if score and self.is_sparse else 0

    def neighbours(self) -> tuple[bytes, ...]:
        """See `Overlay`."""
        if not self.is_sparse:
            return self._alive()
        if self._neighbours is None:
            self._neighbours = tuple(sorted({*self.around(self._me), *self._own_leaves()}))
        return self._neighbours

    def around(self, peer: bytes) -> tuple[bytes, ...]:
        """Return the members beside a live member on the rings, or the relays of a leaf."""
        places = self._places.get(peer)
        if places is None:
            return self._leaves.get(peer, ())
        found: dict[bytes, None] = {}
        for ring, place in zip(self._rings, places, strict=True):
            at = bisect_left(ring, place)
            found[ring[at - 1][PLACE_BYTES:]] = None
            found[ring[(at + 1) % len(ring)][PLACE_BYTES:]] = None
        found.pop(peer, None)
        return tuple(found)

    def branches(self) -> tuple[bytes, ...]:
        """See `Overlay`. A leaf hangs on the first of its relays."""
        if not self.is_sparse:
            return self._alive()
        if self._branches is None:
            if self._me in self._places:
                mine = [leaf for leaf in self._own_leaves() if self._leaves[leaf][0] == self._me]
                self._branches = (*self._search_tree(), *mine)
            else:
                self._branches = self._leaves.get(self._me, ())[:1]
        return self._branches

    def _own_leaves(self) -> list[bytes]:
        return [leaf for leaf, relays in self._leaves.items() if self._me in relays]

    def _search_tree(self) -> list[bytes]:
        """Return this peer's parent and children in a breadth-first search from the first place."""
        root = self._rings[0][0][PLACE_BYTES:]
        parents, queue = {root: root}, deque((root,))
        while True:
            peer = queue.popleft()
            children = [each for each in self.around(peer) if each not in parents]
            if peer == self._me:
                return children if peer == root else [parents[peer], *children]
            parents.update(dict.fromkeys(children, peer))
            queue += children

    # Changes

    def put(self, record: MemberRecord) -> None:
        """Take the newest record of a live member, or of this peer."""
        peer = record.peer
        if peer == self._me:
            self._is_joining = record.software.active == JOINING
        if record.relays:
            self._outbound_only[peer] = record
        else:
            self._outbound_only.pop(peer, None)
            self._leaves.pop(peer, None)
            self._place(record)
        self._settle()

    def remove(self, peer: bytes) -> None:
        """Drop a member that is no longer live."""
        self._outbound_only.pop(peer, None)
        self._leaves.pop(peer, None)
        self._unplace(peer)
        if peer == self.stranger:
            self.stranger = None
        self._settle()

    def _place(self, record: MemberRecord) -> None:
        places = places_of(record.peer, record.credential, len(self._rings))
        if self._places.get(record.peer) != places:
            self._unplace(record.peer)
            self._places[record.peer] = places
            for ring, place in zip(self._rings, places, strict=True):
                insort(ring, place)

    def _unplace(self, peer: bytes) -> None:
        for ring, place in zip(self._rings, self._places.pop(peer, ()), strict=False):
            del ring[bisect_left(ring, place)]

    def _settle(self) -> None:
        """Make each outbound-only member a leaf, or place it if no relay is left to watch it."""
        for peer, record in self._outbound_only.items():
            relays = [
                p for p in record.relays if p in self._places and p not in self._outbound_only
            ]
            if relays:
                self._unplace(peer)
                self._leaves[peer] = tuple(dict.fromkeys(relays))
            else:
                self._leaves.pop(peer, None)
                self._place(record)
        self._neighbours = self._branches = None
        self.has_changed = True
        if not self.is_sparse:
            self.stranger = None

    def check(self) -> None:
        """Assert the invariant in the module docstring."""
        others = sorted(peer for peer in (*self._places, *self._leaves) if peer != self._me)
        assert tuple(others) == self._alive(), "gossip-rings-hold-the-live"
        assert all(len(ring) == len(self._places) for ring in self._rings), (
            "gossip-rings-hold-the-live"
        )
