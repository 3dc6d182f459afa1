"""Decides to which members this peer keeps two-way links, because they cannot dial it.

See docs/design/membership.md. A member grants such a link only while its own attempts to dial this
peer fail. So asking is the test, a needless request changes nothing, and a peer that has been
granted a link is *outbound-only*. Its record then names those members as its relays.

But a failed dial may be the dialler's fault, or a lie. So a peer keeps its links without naming
them if it has room for more, and most holders of replicas that it hears from can dial it.

    state of a member  event                                                 next state
    none               it is in doubt, or a link opens and it is not alive   silent
    silent             it is alive, and a frame comes from it directly       none
    silent             the silence lasts, and the link to it is open         asked
    none               this peer has had such links, and has too few         asked
    asked              it grants the link                                    open
    asked, open        it can dial this peer, or the connection fails        silent or none
    open               it is down, or has a hosting limit                    silent or none

A single member's word does not count against that of the holders of replicas, or one host in a
cloud would mark every server of an office as outbound-only. Peers without replicas are not counted,
or laptops on one network would vouch for each other. Three members can still mark a healthy peer.
That is why the mark never removes a replica, and why members that can dial such a peer still do.

An idle outbound-only peer talks only to its relays. They alone probe it, and it compares gossip and
the blackboard only with them. Unless it has replicas, the leaders of a small mesh repeat their
routes to it every two minutes instead of every five seconds. Beside four servers, that comes to 59
MB a day, counted at its network interface in both directions together over two minutes. A peer with
replicas also exchanges Raft's heartbeats.

A member that can dial such a peer after all uses that link, and tries every five minutes. A refused
connection to its address says nothing about its process, because the address may be another host's.

A peer asks for a link after half a second of silence. While it has fewer than three relays, it asks
the other members in turn, with pauses that grow to a minute. Members with a hosting limit, and
outbound-only ones, are left out. It stays outbound-only while it replaces a broken link.

Invariants:
    two-way-links-bounded: the links that are open or asked for, and the silent members, have a
        limit.
"""

import hashlib
from collections.abc import Callable, Container
from dataclasses import dataclass

import msgspec

from mesh.core.commands import TwoWayChanged
from protocols.gossip.gossip import Gossip
from protocols.gossip.messages import RELAYS_LIMIT
from protocols.gossip.parameters import MEMBERS_LIMIT
from protocols.machine import NEVER, SECOND_NS, Instant

SILENCE_NS = SECOND_NS // 2
"""A member that is in doubt has this long to send something before it is asked for a link."""
STRANGER_NS = 3 * SECOND_NS
"""Like `SILENCE_NS`, for a peer that is not a live member while other peers are."""
PAUSE_NS, PAUSE_LIMIT_NS = SECOND_NS, 60 * SECOND_NS
"""The first and the longest pause between requests for a link that fail."""
HEARD_NS, REVIEW_NS = 10 * SECOND_NS, 2 * SECOND_NS
"""For how long a frame shows that its sender can dial this peer, and how often that is judged."""


class OpenTwoWay(msgspec.Struct, frozen=True):
    """A job: ask a peer for a two-way link, and say with `TwoWayChanged` what becomes of it."""

    peer: bytes


class CloseTwoWay(msgspec.Struct, frozen=True):
    """A job: close the two-way link to a peer or cancel the request, and report nothing more."""

    peer: bytes


JOBS = (OpenTwoWay, CloseTwoWay)


@dataclass(slots=True)
class _Retry:
    due: Instant = NEVER
    pause_ns: int = PAUSE_NS

    def back_off(self, now: Instant) -> None:
        self.due = now + self.pause_ns
        self.pause_ns = min(2 * self.pause_ns, PAUSE_LIMIT_NS)


class TwoWayLinks:
    """The two-way links that this peer opens.

    Attributes:
        relays: The members that it has such links to, if it is outbound-only. It keeps the last
            ones while it has none, because losing a relay does not make it reachable.
        heard_at: When the last frame came from each peer. The core fills it in, and bounds it.
        silent: The members that may be unable to dial it.
        jobs: The jobs for the driver. The core takes them out.
        due: When to call `wake`, or `NEVER`.
    """

    def __init__(
        self,
        me: bytes,
        gossip: Gossip,
        linked: Container[bytes],
        has_replicas: Callable[[bytes], bool],
        heard_at: dict[bytes, Instant],
    ) -> None:
        """`linked` contains the peers to which a link is known to work."""
        self._me = me
        self._gossip = gossip
        self._linked = linked
        self._has_replicas = has_replicas
        self._asked: dict[bytes, None] = {}
        self._open: dict[bytes, None] = {}
        self._search, self._review = _Retry(), _Retry()
        self._tried: dict[bytes, None] = {}
        """The members that the search for more relays has asked since it last began anew."""
        self.relays: tuple[bytes, ...] = ()
        self.heard_at = heard_at
        self.silent: dict[bytes, _Retry] = {}
        self.jobs: list[msgspec.Struct] = []
        self.due: Instant = NEVER

    def doubt(self, peer: bytes, now: Instant, wait_ns: int = SILENCE_NS) -> None:
        """Ask a member for a link, unless it is heard from soon."""
        if peer not in self._open and (peer in self.silent or len(self.silent) < MEMBERS_LIMIT):
            due = now + wait_ns + self._gossip.overlay.patience_ns
            self._plan(self.silent.setdefault(peer, _Retry()), due)

    def link_opened(self, peer: bytes, now: Instant) -> None:
        """Note that this peer can dial another, which may still be unable to dial back."""
        if peer in self.relays:
            self.doubt(peer, now, 0)
        elif peer in self.silent or not self._gossip.alive():
            self.doubt(peer, now)
        elif not self._gossip.is_alive(peer):
            self.doubt(peer, now, STRANGER_NS)

    def heard(self, peer: bytes, now: Instant) -> None:
        """Note that a silent member has sent a frame directly, so it can dial this peer."""
        if self._gossip.is_alive(peer):
            del self.silent[peer]
            self._close(peer, now)

    def member_up(self, peer: bytes, now: Instant) -> None:
        """Drop a member as a relay if it has a hosting limit, or else consider it as a relay."""
        if self._gossip.hosting_limit(peer):
            self._close(peer, now)
        elif self._is_searching:
            self._tried.pop(peer, None)
            self._plan(self._search, now)

    def member_down(self, peer: bytes, now: Instant) -> None:
        """Replace a relay that is reported as down. It may only be unable to reach this peer."""
        if peer in self._open:
            self._close(peer, now)
        if self._gossip.contact(peer) is not None:
            self.doubt(peer, now)

    def forget(self, peer: bytes, now: Instant) -> None:
        """Drop what is kept about a member that gossip has forgotten."""
        self._close(peer, now)
        self.silent.pop(peer, None)
        self._tried.pop(peer, None)
        self.heard_at.pop(peer, None)

    def changed(self, news: TwoWayChanged, now: Instant) -> None:
        """Handle the driver's report that a two-way link has opened, is needless, or has closed."""
        peer = news.peer
        if peer not in self._asked and peer not in self._open:
            return
        if news.state == "open":
            self._asked.pop(peer, None)
            self.silent.pop(peer, None)
            self._open[peer] = None
            self._search_anew(now)
        else:
            self._drop(peer, now)
        if self._open or news.state == "needless":
            self._judge(now)

    def wake(self, now: Instant) -> None:
        """Ask the members that have stayed silent, and search for more relays."""
        for peer, retry in self.silent.items():
            if retry.due > now:
                continue
            if peer not in self._linked or not self._may_ask(peer):
                retry.due = NEVER  # Until a link to it opens, or it is in doubt again.
            elif self._has_room() and peer not in self._asked:
                self._ask(peer)
                retry.back_off(now)
            else:
                retry.due = NEVER if len(self._open) >= RELAYS_LIMIT else now + PAUSE_NS
        if self._search.due <= now:
            self._search_on(now)
        if self._review.due <= now:
            self._review.due = NEVER
            if self._open:
                self._judge(now)
        self.due = min([retry.due for retry in (self._search, self._review, *self.silent.values())])

    def _judge(self, now: Instant) -> None:
        """Name the relays, unless more holders of replicas can dial this peer than cannot."""
        self.relays = tuple(sorted(self._open))
        if not 0 < len(self._open) < RELAYS_LIMIT:
            return
        self._plan(self._review, now + REVIEW_NS)
        heard = [peer for peer, at in self.heard_at.items() if now - at < HEARD_NS]
        diallers = [peer for peer in heard if peer not in self._open and self._has_replicas(peer)]
        if len(diallers) > sum(map(self._has_replicas, self._open)):
            self.relays = ()

    @property
    def _is_searching(self) -> bool:
        return bool(self.relays or self._open)

    def _search_on(self, now: Instant) -> None:
        """Ask the next member. Each peer has its own order, so that relays share the load."""
        self._search.due = NEVER
        if not self._is_searching or not self._has_room():
            return
        candidates = [
            peer
            for peer in self._gossip.alive()
            if peer not in self._open and peer not in self._asked
            if self._may_ask(peer) and not self._gossip.relays_of(peer)
        ]
        if all(peer in self._tried for peer in candidates):
            self._tried.clear()
        if untried := [peer for peer in candidates if peer not in self._tried]:
            peer = min(untried, key=lambda each: hashlib.sha256(self._me + each).digest())
            self._tried[peer] = None
            self._ask(peer)
            self._search.back_off(now)

    def _may_ask(self, peer: bytes) -> bool:
        if self._gossip.record_of(peer) is None:
            return self._gossip.contact(peer) is not None
        return not self._gossip.hosting_limit(peer)

    def _has_room(self) -> bool:
        return len(self._open) + len(self._asked) < RELAYS_LIMIT

    def _ask(self, peer: bytes) -> None:
        self._asked[peer] = None
        self.jobs.append(OpenTwoWay(peer))

    def _close(self, peer: bytes, now: Instant) -> None:
        if peer in self._asked or peer in self._open:
            self.jobs.append(CloseTwoWay(peer))
            self._drop(peer, now)
            if self._open:
                self._judge(now)

    def _drop(self, peer: bytes, now: Instant) -> None:
        if peer in self._open:
            del self._open[peer]
            self.heard_at.pop(peer, None)  # Its frames came over that link.
            self._search_anew(now)
            for retry in self.silent.values():  # There is room for them now.
                self._plan(retry, now + SILENCE_NS)
        else:
            del self._asked[peer]
            if self._is_searching:
                self._plan(self._search, now + self._search.pause_ns)

    def _search_anew(self, now: Instant) -> None:
        self._search.pause_ns = PAUSE_NS
        self._plan(self._search, now)

    def _plan(self, retry: _Retry, at: Instant) -> None:
        retry.due = min(retry.due, at)
        self.due = min(self.due, at)

    def check(self) -> None:
        """Assert that what is kept about members is bounded."""
        assert len(self._open) + len(self._asked) <= RELAYS_LIMIT, "two-way-links-bounded"
        assert max(len(self.silent), len(self._tried)) <= MEMBERS_LIMIT, "two-way-links-bounded"
