"""Spreads each peer's routes and troubles between neighbours, in a mesh that forwards.

A peer that has something to say signs it as its *bulletin*, which replaces its earlier one. A
bulletin is not repeated. It stands until it is replaced, or until its author is down or restarts.

As in Plumtree (Leitão, Pereira and Rodrigues, 2007), a new bulletin is pushed along a tree, and
the other links repair what that has missed. Unlike there, the tree is the overlay's:

    BulletinDigest  ->   a hash of all bulletins that the sender holds
    <- BulletinList      if the hashes differ: the author, boot and serial of each
    SignedBulletin  ->   those that the list lacks, and a list in return if it has news

The tree is cut exactly when routes matter most, because a leader has died. So the author sends to
all its neighbours and to the peers that are concerned, and every peer that has taken a new bulletin
soon sends its digest to all its neighbours. An idle peer sends one digest at a time.

A bulletin may overtake its author's member record. It is then parked until that record has come.

Invariants:
    bulletins-are-current: a bulletin is held only for the boot in which its author is up.
    bulletins-bounded: a peer holds one bulletin for each member, and a limited number are parked.
"""

from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b

import msgspec

from protocols.errors import Malformed
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant, Now
from protocols.neighbours import stretched
from protocols.outbox import Outbox
from protocols.partitions.membership.members import Members
from protocols.partitions.messages import (
    HASH_BYTES,
    Bulletin,
    BulletinDigest,
    BulletinList,
    Edition,
    SignedBulletin,
)
from protocols.wire import decode_as, encode, tag_of

DOMAIN = tag_of(SignedBulletin)
NOTHING = Bulletin()
SPACING_NS = 100 * MILLISECOND_NS
"""The least time between two bulletins of one author, and between two answers to one peer."""
SOON_NS = 200 * MILLISECOND_NS
"""The digests that follow a change wait this long for the tree. The pause doubles while changes go
on, up to the time between idle digests."""
STRANGER_TURN = 12
"""One idle digest in so many goes to the overlay's stranger."""
PARKED_LIMIT, PARKED_NS = 64, 30 * SECOND_NS
"""How many bulletins wait for their authors' records, and for how long. A digest brings it back."""

_decoder = msgspec.msgpack.Decoder(Bulletin)


class _Held(msgspec.Struct, frozen=True):
    signed: SignedBulletin
    bulletin: Bulletin
    since: Instant


class Bulletins:
    """This peer's bulletin, and those of the members.

    Attributes:
        own: What this peer has last published.
        publish_at: When to call `publish` again with what had to wait, or `NEVER`.
    """

    def __init__(
        self, keyring: Keyring, members: Members, outbox: Outbox, idle_ns: Callable[[], int]
    ) -> None:
        """`idle_ns` returns the time between two digests while nothing changes."""
        self._keyring = keyring
        self._me = keyring.peer
        self._members = members
        self._overlay = members.overlay
        self._outbox = outbox
        self._idle_ns = idle_ns
        self.own = NOTHING
        self.publish_at = NEVER
        self._serial = 0
        self._is_outdone = False
        """A bulletin of this peer from before its disk was put back outranks the present one."""
        self._held: dict[bytes, _Held] = {}
        self._parked: dict[bytes, _Held] = {}
        self._hash: bytes | None = None
        self._answered_at: dict[tuple[bytes, bool], Instant] = {}
        self._unsure: dict[bytes, None] = {}
        """The neighbours that get a digest at `_soon_at`."""
        self._soon_at = self._idle_at = NEVER
        self._pause_ns, self._calm_at = SOON_NS, 0
        self._turn = self._me[0]

    def of_members(self) -> Iterator[tuple[bytes, Bulletin]]:
        """Yield the other peers that have a bulletin, each with that bulletin."""
        return ((peer, it.bulletin) for peer, it in self._held.items() if peer != self._me)

    # This peer's bulletin.

    def publish(self, bulletin: Bulletin, concerned: Iterable[bytes], clock: Now) -> None:
        """Replace this peer's bulletin if it has changed, or set `publish_at` if it is too soon."""
        now, me, last = clock.monotonic_ns, self._members.up.get(self._me), self._held.get(self._me)
        self.publish_at = NEVER
        if me is None or (bulletin == self.own and not self._is_outdone):
            return
        if last is not None and now < last.since + SPACING_NS:
            self.publish_at = last.since + SPACING_NS
            return
        # A boot's number repeats on an older copy of a disk, but the clock has gone on.
        self._serial = max(self._serial + 1, clock.wall_ns // MILLISECOND_NS)
        edition, body = Edition(self._me, me.boot, self._serial), encode(bulletin)
        signed = SignedBulletin(edition, body, self._keyring.sign(DOMAIN, encode((edition, body))))
        self.own, self._is_outdone = bulletin, False
        self._hold(_Held(signed, bulletin, now), now)
        for peer in dict.fromkeys((*concerned, *self._overlay.neighbours())):
            if peer != self._me and peer in self._members.up:
                self._outbox.send(peer, signed)

    # The members' bulletins.

    def take(self, link: bytes, signed: SignedBulletin, now: Instant) -> Bulletin | None:
        """Verify, hold and forward a bulletin. Return it if it is news, and stands from now on."""
        edition, author = signed.edition, signed.edition.author
        member = self._members.up.get(author)
        is_current = member is not None and member.boot == edition.boot
        known = (self._held if is_current else self._parked).get(author)
        if known is not None and edition <= known.signed.edition:
            return None
        if (member is not None and edition.boot < member.boot) or author in self._members.revoked:
            return None
        if (bulletin := self._opened(link, signed)) is None:
            return None
        if author == self._me:
            if is_current:
                self._serial, self._is_outdone = max(self._serial, edition.serial), True
                self.publish_at = min(self.publish_at, now + SECOND_NS)
        elif is_current:
            self._hold(_Held(signed, bulletin, now), now)
            # An author that does not keep its pauses is left to the digests, which back off.
            if known is None or now >= known.since + SPACING_NS // 2:
                self._forward(signed, link)
            return bulletin
        else:
            self._parked.pop(author, None)
            self._parked[author] = _Held(signed, bulletin, now)
            if len(self._parked) > PARKED_LIMIT:
                del self._parked[next(iter(self._parked))]
            self._plan_idle(now)
        return None

    def member_up(self, peer: bytes, now: Instant) -> Bulletin | None:
        """Return the parked bulletin of a member that has come up, which stands from now on."""
        parked = self._parked.get(peer)
        if parked is None or parked.signed.edition.boot != self._members.up[peer].boot:
            return None
        self._hold(self._parked.pop(peer), now)
        self._forward(parked.signed, b"")
        return parked.bulletin

    def drop(self, peer: bytes) -> bool:
        """Drop the bulletin of a member that is down or has restarted, and return if it had one."""
        if self._held.pop(peer, None) is None:
            return False
        self._hash = None
        return True

    def _opened(self, link: bytes, signed: SignedBulletin) -> Bulletin | None:
        edition, covered = signed.edition, encode((signed.edition, signed.body))
        if not self._keyring.verify(DOMAIN, edition.author, covered, signed.signature):
            self._outbox.blame(link, "it passed on a bulletin that its author did not sign")
            return None
        try:
            return decode_as(_decoder, signed.body, "a bulletin")
        except Malformed as error:
            self._outbox.blame(link, f"it passed on something that is {error}")
            return None

    def _hold(self, held: _Held, now: Instant) -> None:
        self._held[held.signed.edition.author] = held
        self._hash = None
        if self._overlay.forwards:
            self._compare_soon(self._overlay.neighbours(), now)
        self._plan_idle(now)

    def _forward(self, signed: SignedBulletin, link: bytes) -> None:
        for peer in self._overlay.branches() if self._overlay.forwards else ():
            if peer not in (link, signed.edition.author):
                self._outbox.send(peer, signed)

    # Repair.

    def neighbours_added(self, peers: Iterable[bytes], now: Instant) -> None:
        """Compare with new neighbours soon, or at once if this peer has heard nothing yet."""
        if not self._overlay.forwards:
            return
        if self._held:
            self._compare_soon(peers, now)
        else:
            for peer in peers:
                self._outbox.send(peer, self._digest())
        self._plan_idle(now)

    def compare(self, link: bytes, digest: BulletinDigest, now: Instant) -> None:
        """Answer a digest that differs from this peer's."""
        if digest != self._digest() and self._may_answer(link, False, now):
            self._outbox.send(link, BulletinList(self._editions(), is_final=False))

    def repair(self, link: bytes, listed: BulletinList, now: Instant) -> None:
        """Send a peer the bulletins that its list lacks, and ask for those that only it has."""
        if not self._may_answer(link, True, now):
            return
        theirs = {each.author: each for each in listed.editions}
        for author, held in self._held.items():
            if _lacks(theirs.get(author), held.signed.edition):
                self._outbox.send(link, held.signed)
        if not listed.is_final:
            mine = {each.author: each for each in self._editions()}
            if any(_lacks(mine.get(author), each) for author, each in theirs.items()):
                self._outbox.send(link, BulletinList(tuple(mine.values()), is_final=True))

    def _editions(self) -> tuple[Edition, ...]:
        parked = [it for peer, it in self._parked.items() if peer not in self._members.up]
        return tuple([each.signed.edition for each in (*self._held.values(), *parked)])

    def _digest(self) -> BulletinDigest:
        if self._hash is None:
            editions = sorted([each.signed.edition for each in self._held.values()])
            self._hash = blake2b(encode(editions), digest_size=HASH_BYTES).digest()
        return BulletinDigest(self._hash)

    def _may_answer(self, link: bytes, is_list: bool, now: Instant) -> bool:
        """Limit the answers to one peer, because they are much longer than its questions."""
        if now < self._answered_at.get((link, is_list), -NEVER) + SPACING_NS:
            return False
        self._answered_at[link, is_list] = now
        self._plan_idle(now)
        return True

    # Time.

    def _compare_soon(self, peers: Iterable[bytes], now: Instant) -> None:
        self._unsure.update(dict.fromkeys(peers))
        if self._soon_at == NEVER:
            is_calm = now >= self._calm_at
            self._pause_ns = SOON_NS if is_calm else min(2 * self._pause_ns, self._idle_ns())
            self._soon_at = now + stretched(self._pause_ns, self._overlay)
            self._calm_at = self._soon_at + self._pause_ns

    def _plan_idle(self, now: Instant) -> None:
        if self._idle_at == NEVER:
            self._idle_at = now + self._idle_ns()

    def deadline(self) -> Instant:
        """Return when `wake` or `publish` is wanted, or `NEVER`."""
        return min(self._soon_at, self._idle_at, self.publish_at)

    def wake(self, now: Instant) -> None:
        """Send the digests that are due."""
        if self._soon_at <= now:
            for peer in self._overlay.neighbours():
                if peer in self._unsure:
                    self._outbox.send(peer, self._digest())
            self._soon_at, self._unsure = NEVER, {}
        if self._idle_at <= now:
            self._idle_at = NEVER
            self._answered_at.clear()
            self._parked = {k: it for k, it in self._parked.items() if now < it.since + PARKED_NS}
            # A mesh that has become small goes on until all have heard the last, empty bulletins.
            if self._overlay.forwards or any(it.bulletin != NOTHING for it in self._held.values()):
                self._compare_in_turn()
                self._plan_idle(now)
            elif self._parked:
                self._plan_idle(now)

    def _compare_in_turn(self) -> None:
        self._turn += 1
        rounds, place = divmod(self._turn, STRANGER_TURN)
        neighbours, peer = self._overlay.neighbours(), None if place else self._overlay.stranger
        if peer is None and neighbours:
            peer = neighbours[(self._turn - rounds) % len(neighbours)]
        if peer is not None:
            self._outbox.send(peer, self._digest())

    def check(self) -> None:
        """Assert the invariants in the module's docstring."""
        assert len(self._parked) <= PARKED_LIMIT, "bulletins-bounded"
        for author, held in self._held.items():
            member = self._members.up.get(author)
            assert member is not None, "bulletins-bounded"
            assert member.boot == held.signed.edition.boot, "bulletins-are-current"


def _lacks(held: Edition | None, other: Edition) -> bool:
    """Return whether a peer may need another edition. Only its members tell which boot is right."""
    return held is None or held.boot != other.boot or held.serial < other.serial
