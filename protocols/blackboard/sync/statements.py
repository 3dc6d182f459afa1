"""Gathers the signed statements of f + 1 members, on which a peer may be reset (`repair`).

A *statement* has its author's whole version vector, its floor, and its checksum of live ops. A peer
asks for statements only when a member's digest suggests that it needs a reset. It asks its
neighbours first, and two further members for each answer that supports the reset. So the questions
soon reach f + 1 members if the need is real, and die out if only liars claim it.

Statements are not kept. Each is folded into a pointwise minimum as it arrives, so the memory needed
is that of a few vectors.

Invariants:
    board-statements-first-hand: A statement counts only if it comes from its author's own link.
"""

import random
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

import msgspec

from protocols.blackboard.log.version_vectors import (
    Chain,
    Reach,
    least,
    prefixes_of,
    reaches_of,
)
from protocols.blackboard.messages import AskStatement, Frontier, FrontierShown
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.store import Store
from protocols.blackboard.sync.roster import Roster
from protocols.errors import Malformed
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.neighbours import Overlay
from protocols.outbox import Outbox
from protocols.wire import decode_as, encode

FRONTIER_DOMAIN = "board.frontier"
FIRST_PAUSE_NS = 250 * MILLISECOND_NS
"""The pause before the neighbours are asked again. It doubles up to `sync_rest_ns`."""
KEPT_NS = 60 * SECOND_NS
"""How long the answers count after the last one that has added support."""
SPARE = 2
"""How many more members are asked at once than would be enough."""

_decoder = msgspec.msgpack.Decoder(Frontier)


def sign_statement(keyring: Keyring, store: Store, number: int) -> tuple[Frontier, FrontierShown]:
    """Return this peer's statement of what it has now, and the message that carries it."""
    known, floor, retired = store.retirement.listing()
    said = Frontier(keyring.peer, number, known, floor, store.live_digest(), retired)
    body = encode(said)
    return said, FrontierShown(body, keyring.sign(FRONTIER_DOMAIN, body))


def decode_statement(body: bytes) -> Frontier:
    """Decode a statement.

    Raises:
        Malformed: The bytes are no statement.
    """
    return decode_as(_decoder, body, "a frontier")


def read_statement(
    keyring: Keyring, link: bytes, shown: FrontierShown, outbox: Outbox
) -> Frontier | None:
    """Return a member's own statement if it is valid. Blame the member if it is not."""
    try:
        said = decode_statement(shown.body)
    except Malformed as error:
        outbox.blame(link, str(error))
        return None
    if said.author != link:
        return None
    if not keyring.verify(FRONTIER_DOMAIN, link, shown.body, shown.signature):
        outbox.blame(link, "a frontier with a wrong signature")
        return None
    return said


class Agreement(NamedTuple):
    """The members that support a reset, and the ops that all of them have, and have collected."""

    peers: tuple[bytes, ...]
    vector: dict[Chain, int]
    floor: dict[Chain, int]


class Tally:
    """What some members' statements say for a reset of this peer, in either case of `repair`."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._above: dict[bytes, tuple[Chain, int]] = {}
        """The members that have collected an op which this peer lacked, each with one such op."""
        self._vector: dict[Chain, int] = {}
        self._floor: dict[Chain, int] = {}
        self._mine: tuple[tuple[Reach, ...], bytes] = ((), b"")
        """This peer's vector and checksum, to which the next two belong."""
        self._lives: dict[bytes, bytes] = {}
        """The checksums of the members that have the same vector."""
        self._floor_of_others: dict[Chain, int] | None = None

    def add(self, said: Frontier) -> bool:
        """Count a statement, and return whether it supports a reset."""
        mine, floor = self._store.chains.prefixes(), prefixes_of(said.floor)
        lacking = next((it for it in floor.items() if mine.get(it[0], 0) < it[1]), None)
        if lacking is not None:
            vector = prefixes_of(said.vector)
            self._vector = least([self._vector, vector]) if self._above else vector
            self._floor = least([self._floor, floor]) if self._above else floor
            self._above[said.author] = lacking
            return True
        known, live = self._refresh()
        self._lives.pop(said.author, None)
        if said.vector != known or not said.live:
            return False
        self._lives[said.author] = said.live
        if said.live != live:
            others = self._floor_of_others
            self._floor_of_others = floor if others is None else least([others, floor])
        return said.live != live

    def _refresh(self) -> tuple[tuple[Reach, ...], bytes]:
        mine = reaches_of(self._store.chains.known()), self._store.live_digest()
        if mine != self._mine:
            self._mine, self._lives, self._floor_of_others = mine, {}, None
        return mine

    def supporters(self) -> Iterator[bytes]:
        """Yield the members whose statements supported a reset."""
        yield from self._above
        yield from (peer for peer, live in self._lives.items() if live != self._mine[1])

    def floors_above(self, members: Collection[bytes]) -> Agreement:
        """Return the agreement of the members that have collected ops which this peer lacks."""
        mine = self._store.chains.prefixes()
        self._above = {
            peer: (chain, last)
            for peer, (chain, last) in self._above.items()
            if peer in members and mine.get(chain, 0) < last
        }
        return Agreement(tuple(self._above), self._vector, self._floor)

    def sharing(self, live: bytes, members: Collection[bytes]) -> Agreement:
        """Return the agreement of the members that have this checksum at this peer's vector."""
        known, _ = self._refresh()
        peers = tuple(peer for peer, its in self._lives.items() if its == live and peer in members)
        return Agreement(peers, prefixes_of(known), self._floor_of_others or {})

    def without_checksum(self, members: Collection[bytes]) -> int:
        """Return how many members have stated no checksum at this peer's vector."""
        return sum(peer not in self._lives for peer in members)


class _Inquiry(msgspec.Struct):
    tally: Tally
    supported_at: Instant
    needed: int = 0
    asked: dict[bytes, None] = {}
    pending: dict[bytes, None] = {}
    """Those that were asked since the last repetition, and have not answered."""
    answered: dict[bytes, None] = {}

    def awaits(self, peer: bytes) -> bool:
        return peer in self.asked and (peer in self.pending or peer not in self.answered)

    def note_answer(self, peer: bytes) -> None:
        self.pending.pop(peer, None)
        self.answered[peer] = None


class Statements:
    """Asks members for their statements when this peer may need a reset, and answers others."""

    def __init__(
        self,
        keyring: Keyring,
        parameters: BoardParameters,
        rng: random.Random,
        store: Store,
        roster: Roster,
        members: Collection[bytes],
        overlay: Overlay,
        outbox: Outbox,
    ) -> None:
        self._keyring = keyring
        self._longest_pause_ns = parameters.sync_rest_ns
        self._rng = rng
        self._store = store
        self._roster = roster
        self._members = members
        self._overlay = overlay
        self._outbox = outbox
        self._inquiry: _Inquiry | None = None
        self._ask_at: Instant = 0
        self._pause_ns = FIRST_PAUSE_NS

    def floors_above(self, link: bytes, now: Now) -> Agreement | None:
        """Return f + 1 members that have collected ops which this peer lacks, `link` among them.

        If there are none so far, ask for statements.
        """
        found, needed = self._tally(now).floors_above(self._members), self._roster.f_plus_one(now)
        if link in found.peers and len(found.peers) >= needed:
            return found
        self._inquire(link, needed, now.monotonic_ns)
        return None

    def outvoting(self, link: bytes, live: bytes, now: Now) -> Agreement | None:
        """Return f + 1 members with this peer's vector and the checksum `live`, `link` among them.

        They must outnumber the peers that share this peer's checksum, together with all that may
        yet turn out to. If there are none so far, ask for statements.
        """
        tally, members = self._tally(now), self._members
        found, needed = tally.sharing(live, members), self._roster.f_plus_one(now)
        with_me = 1 + len(tally.sharing(self._store.live_digest(), members).peers)
        if self._inquiry is not None:
            with_me += tally.without_checksum(members)
        if link in found.peers and len(found.peers) >= max(needed, with_me + 1):
            return found
        self._inquire(link, max(needed, (len(members) + 1) // 2 + 1), now.monotonic_ns)
        return None

    def reset_done(self) -> None:
        """Forget the statements, because another reset needs new ones."""
        self._inquiry, self._ask_at, self._pause_ns = None, 0, FIRST_PAUSE_NS

    def forget(self, peer: bytes) -> None:
        """Forget the statements if a peer that gossip has forgotten was asked for its own."""
        if self._inquiry is not None and peer in self._inquiry.asked:
            self._inquiry = None

    def _tally(self, now: Now) -> Tally:
        self.wake(now.monotonic_ns)
        if self._inquiry is None:
            self._inquiry = _Inquiry(Tally(self._store), now.monotonic_ns)
        return self._inquiry.tally

    # Asking.

    def _inquire(self, link: bytes, needed: int, at: Instant) -> None:
        """Ask `link` and the neighbours that do not support a reset yet, unless it is too soon."""
        if (inquiry := self._inquiry) is None or link not in self._members:
            return
        inquiry.needed = needed
        if at < self._ask_at:
            return
        if at - self._ask_at >= KEPT_NS:
            self._pause_ns = FIRST_PAUSE_NS
        is_stalled = at - inquiry.supported_at >= self._pause_ns // 2
        self._ask_at = at + self._pause_ns
        self._pause_ns = min(2 * self._pause_ns, self._longest_pause_ns)
        supporters = set(inquiry.tally.supporters())
        near = [peer for peer in self._overlay.neighbours() if peer not in supporters]
        if is_stalled:
            inquiry.pending.clear()
        self._ask(inquiry, dict.fromkeys((link, *near)))
        if is_stalled and 2 * len(supporters) > len(inquiry.answered):
            self._ask_further(inquiry)

    def _ask(self, inquiry: _Inquiry, peers: Iterable[bytes]) -> None:
        for peer in peers:
            inquiry.asked[peer] = inquiry.pending[peer] = None
            self._outbox.send(peer, AskStatement())

    def _ask_further(self, inquiry: _Inquiry) -> None:
        """Ask up to two members that were not asked yet, unless enough answers are on their way."""
        expected = sum(1 for _ in inquiry.tally.supporters()) + len(inquiry.pending)
        unasked = [peer for peer in self._members if peer not in inquiry.asked]
        count = min(2, len(unasked), inquiry.needed + SPARE - expected)
        self._ask(inquiry, self._rng.sample(unasked, max(0, count)))

    def read(self, link: bytes, shown: FrontierShown) -> Frontier | None:
        """Return a statement if this peer has asked for it, and it is valid."""
        if (inquiry := self._inquiry) is None or not inquiry.awaits(link):
            return None
        if (said := read_statement(self._keyring, link, shown, self._outbox)) is None:
            inquiry.note_answer(link)
        return said

    def count(self, said: Frontier, now: Now) -> bool:
        """Count a statement that lists its retired chains. Return whether it supports a reset."""
        if (inquiry := self._inquiry) is None or not inquiry.awaits(said.author):
            return False
        inquiry.note_answer(said.author)
        is_new = said.author not in inquiry.tally.supporters()
        if not inquiry.tally.add(said):
            return False
        if is_new:
            inquiry.supported_at = now.monotonic_ns
            if sum(1 for _ in inquiry.tally.supporters()) < inquiry.needed:
                self._ask_further(inquiry)
        return True

    def answer(self, link: bytes, now: Now) -> None:
        """Answer `AskStatement` with a new statement."""
        if link in self._members:
            number = max(0, now.wall_ns // MILLISECOND_NS)
            self._outbox.send(link, sign_statement(self._keyring, self._store, number)[1])

    def wake(self, at: Instant) -> None:
        """Forget answers that no longer count."""
        if self._inquiry is not None and at - self._inquiry.supported_at >= KEPT_NS:
            self._inquiry = None
