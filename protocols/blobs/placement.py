"""Which peers should keep an upload.

A lasting peer may hold replicas, and its disk is neither temporary nor about to leave the mesh. For
each upload, all peers rank the lasting ones alike: the origin first, and the others by rendezvous
hashing (Thaler and Ravishankar, 1998), with those in the zone or on the host of the first one last.
The first two that have room keep it.
"""

import hashlib
from collections.abc import Callable
from operator import eq

from protocols.blobs.uploads import Upload, origin_of
from protocols.machine import Instant

COPIES = 2
UNKNOWN = ("", "")
MayHold = Callable[[bytes], bool | None]


class Placement:
    """The members, as far as they matter for copies.

    Attributes:
        boots: The boot number of each live member.
        awaited: The members that are down, each with the time until which it may just restart.
        sites: The zone and the host of this peer, and of the live and the awaited members.
        is_leaving: This peer's disk is temporary, or its blobs are being handed over.
    """

    def __init__(self, peer: bytes, may_hold_replicas: MayHold, is_temporary: bool) -> None:
        self.peer = peer
        self.may_hold_replicas = may_hold_replicas
        self.is_leaving = is_temporary
        self.boots: dict[bytes, int] = {}
        self.awaited: dict[bytes, Instant] = {}
        self.sites: dict[bytes, tuple[str, str]] = {}

    @property
    def lasts(self) -> bool:
        """Whether this is a lasting peer."""
        return not self.is_leaving and bool(self.may_hold_replicas(self.peer))

    @property
    def has_others(self) -> bool:
        """Whether another live member may hold replicas."""
        return any(map(self.may_hold_replicas, self.boots))

    def restarting(self, now: Instant) -> list[bytes]:
        """Return the peers that may keep copies, and have not been away for long."""
        awaited = (peer for peer, until in self.awaited.items() if until > now)
        return [peer for peer in awaited if self.may_hold_replicas(peer) is not False]

    def ranking(self, blob: bytes, upload: Upload | None, now: Instant) -> list[bytes]:
        """Return the live and the awaited peers that may keep a blob, the preferred one first."""
        peers = [*filter(self.may_hold_replicas, self.boots), *self.restarting(now)]
        if self.lasts or (upload is None and not self.is_leaving):
            peers.append(self.peer)
        first = origin_of(self.peer) if upload is None else upload.origin
        peers.sort(
            key=lambda peer: (origin_of(peer) != first, hashlib.sha256(blob + peer).digest())
        )
        return peers[:1] + sorted(peers[1:], key=lambda peer: self._shares(peer, peers[0]))

    def _shares(self, peer: bytes, other: bytes) -> list[bool]:
        """Return whether two peers are in one zone, and whether they are on one host."""
        return list(map(eq, self.sites.get(peer, UNKNOWN), self.sites.get(other, UNKNOWN)))

    def is_origin_up(self, upload: Upload) -> bool:
        """Return whether an upload was put at another lasting peer, which is alive."""
        return upload.origin in map(origin_of, self.boots)
