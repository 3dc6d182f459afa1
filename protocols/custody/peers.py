"""The other members of the mesh, as far as custody minds them, and who should hold a shard."""

from collections.abc import Container, Iterable
from hashlib import blake2b
from typing import TypeVar

from protocols.custody.parameters import MEMBERS_LIMIT
from protocols.machine import Instant
from protocols.signals import LEFT, REVOKED, MemberDown, MemberUp, host_of

T = TypeVar("T")

GREETINGS = 8
"""How often a member is greeted that does not answer: it may be of a release without custody."""


class Up:
    """A member that is up."""

    __slots__ = ("beats", "boot", "greetings", "host", "is_leaving", "is_suspect", "since")

    def __init__(self, boot: int, host: str, since: Instant) -> None:
        self.boot = boot
        self.host = host
        self.since = since
        self.is_suspect = self.is_leaving = False
        self.greetings = self.beats = 0


class Peers:
    """Who is up, since when and where, who is away, and who takes part in custody at all."""

    def __init__(self, outcasts: Container[bytes]) -> None:
        """Takes those that were revoked, which may grow."""
        self._outcasts = outcasts
        self._up: dict[bytes, Up] = {}
        self._away: dict[bytes, Instant] = {}
        """Since when; the one that went first makes room."""
        self._gone: dict[bytes, None] = {}
        """Those that said goodbye, or were revoked."""
        self._capable: dict[bytes, None] = {}
        self._avoided: dict[bytes, None] = {}

    # What is heard of them.

    def up(self, member: MemberUp, now: Instant) -> bool:
        """A member is up; whether it was not before, or is another process."""
        known = self._up.get(member.peer)
        self._away.pop(member.peer, None)
        self._gone.pop(member.peer, None)
        host = host_of(member.door)
        if known is not None and known.boot == member.boot:
            known.host = host
            known.is_suspect = False
            return False
        self._avoided.pop(member.peer, None)
        if len(self._up) < MEMBERS_LIMIT:
            self._up[member.peer] = Up(member.boot, host, now)
        return True

    def suspected(self, peer: bytes) -> None:
        """A member does not answer."""
        if peer in self._up:
            self._up[peer].is_suspect = True

    def down(self, member: MemberDown, now: Instant) -> None:
        """A member is down."""
        self._up.pop(member.peer, None)
        if member.reason in (LEFT, REVOKED):
            self._capable.pop(member.peer, None)
            _put(self._gone, member.peer, None)
        _put(self._away, member.peer, self._away.get(member.peer, now))

    def avoid(self, peer: bytes) -> None:
        """A holder does not keep up: others are asked first, until it starts anew."""
        _put(self._avoided, peer, None)

    def leaves(self, peer: bytes) -> None:
        """A holder wants to be replaced: this process of it is asked to hold nothing more."""
        if peer in self._up:
            self._up[peer].is_leaving = True

    def heard(self, peer: bytes) -> None:
        """A peer speaks of custody, so that it takes part."""
        _put(self._capable, peer, None)

    def is_capable(self, peer: bytes) -> bool:
        """Whether a peer has ever spoken of custody."""
        return peer in self._capable

    def silent(self) -> list[bytes]:
        """Those that have not answered a greeting, and are to be greeted again: it may be lost."""
        return [
            peer
            for peer, known in self._up.items()
            if peer not in self._capable and known.greetings < GREETINGS
        ]

    def beat(self, peer: bytes) -> bool:
        """Whether such a member is greeted with this heartbeat: ever more seldom."""
        known = self._up[peer]
        known.beats += 1
        if known.beats < 2**known.greetings:
            return False
        known.greetings += 1
        return True

    # What follows.

    def is_up(self, peer: bytes, since: Instant) -> bool:
        """Whether a member has been up since then."""
        known = self._up.get(peer)
        return known is not None and known.since <= since

    def is_older(self, peer: bytes, boot: int) -> bool:
        """Whether a member that is up is known as an earlier process than this."""
        known = self._up.get(peer)
        return known is not None and known.boot < boot

    def is_gone(self, peer: bytes) -> bool:
        """Whether a member is away for good: it said goodbye, or was revoked."""
        return peer in self._gone or peer in self._outcasts

    def is_lost(self, peer: bytes, since: Instant, now: Instant) -> bool:
        """Whether a holder has been away since then, or for good."""
        if self.is_gone(peer):
            return True
        if peer in self._up:
            return False
        _put(self._away, peer, self._away.get(peer, now))
        return self._away[peer] <= since

    def able(self, since: Instant) -> list[bytes]:
        """Those that may be asked to hold a shard."""
        return [
            peer
            for peer, known in self._up.items()
            if known.since <= since
            and not (known.is_suspect or known.is_leaving)
            and peer in self._capable
        ]

    def is_settling(self, since: Instant) -> bool:
        """Whether there are some that may not be asked yet."""
        return any(up.since > since and peer in self._capable for peer, up in self._up.items())

    def choose(
        self, shard: bytes, host: str, holders: Iterable[bytes], since: Instant
    ) -> bytes | None:
        """Who else should hold a shard: on another host than its holders, where there is any.

        Which one is drawn by a hash, so that the shards of many peers spread.
        """
        holders = tuple(holders)
        hosts = {host, *(self._up[peer].host for peer in holders if peer in self._up)}
        able = [peer for peer in self.able(since) if peer not in holders]

        def rank(peer: bytes) -> tuple[bool, bool, bytes]:
            return peer in self._avoided, self._up[peer].host in hosts, _drawn(shard, peer)

        return min(able, key=rank, default=None)


def _drawn(shard: bytes, peer: bytes) -> bytes:
    return blake2b(shard + peer, digest_size=8).digest()


def _put(remembered: dict[bytes, T], peer: bytes, value: T) -> None:
    """Remembers one more; the one that came first makes room."""
    remembered[peer] = value
    if len(remembered) > MEMBERS_LIMIT:
        del remembered[next(iter(remembered))]
