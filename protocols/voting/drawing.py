"""This elector's part in the lots of panels: it pledges a secret, and tells it when it is time.

It takes part where its own ballots want a lot, and in any that more than f electors have pledged
for, since one of them is honest. So whoever shows its question to a few, or ends it soon, can
neither look at the secrets of one drawing after another nor leave drawings that never end.

It looks at the ledger and says what is missing there. All of it may be said twice, so nothing is
kept over a restart: the ballot asks again, and a secret is a hash of a signature, which comes out
the same. Secrets that a second has not brought into the ledger are not waited for; those that
stand in orders which no leader has taken are told for their electors, so that nobody who leads
can choose among them. docs/design/voting.md#panels
"""

import hashlib

import msgspec

from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.voting.chain import Chain, Electorates
from protocols.voting.commands import PutInOrder
from protocols.voting.events import LotDrawn, LotWanted
from protocols.voting.orders import Orders
from protocols.voting.panels import Drawing, Pledge, Reveal, hash_of_secret
from protocols.wire import encode

WANTED_LIMIT = 512
"""Lots that this peer waits for; the oldest makes room."""
WAIT_NS = SECOND_NS
"""So long others' secrets are waited for, once this elector's own is told."""
AGAIN_NS = SECOND_NS
REFUSED_NS = SECOND_NS // 4
UNASKED = -(1 << 62)
"""The number of requests whose answers nobody waits for: the ledger shows what came of them."""
LOT_DOMAIN = "voting.lot-secret"
"""What a secret is a signature under, hashed."""


class WantedLot(msgspec.Struct):
    """A lot to take part in: what is to be said next and when, and what was said last.

    A ballot of this peer's waits for it `until` then.
    """

    until: Instant = 0
    kind: str = ""
    at: Instant = 0
    said: PutInOrder | None = None


class LotDrawing:
    """The lots that this peer takes part in."""

    def __init__(
        self, keyring: Keyring, chain: Chain, orders: Orders,
        out: Outbox, electorates: Electorates,
    ) -> None:  # fmt: skip
        """Takes who this peer is, the log so far, and the way into it.

        Besides: where effects go, and whose log it is.
        """
        self._keyring = keyring
        self._lots = chain.ledger.lots
        self._orders = orders
        self._out = out
        self._electorates = electorates
        self._wanted: dict[bytes, WantedLot] = {}

    def want(self, command: LotWanted, now: Now) -> None:
        """A ballot needs a lot."""
        if len(self._wanted) >= WANTED_LIMIT:
            del self._wanted[next(iter(self._wanted))]
        until = now.monotonic_ns + command.left_ms * MILLISECOND_NS
        self._wanted[command.ballot] = WantedLot(until)

    def deadline(self) -> Instant | None:
        """When `go_on` is wanted."""
        return min((each.at for each in self._wanted.values() if each.kind), default=None)

    def go_on(self, now: Now) -> None:
        """Says what is missing in the ledger, and tells of lots that are drawn."""
        shared = self._shared()
        for ballot in shared:
            self._wanted.setdefault(ballot, WantedLot())
        for ballot, wanted in list(self._wanted.items()):
            lot = self._lots.drawn.get(ballot, b"")
            if lot or (now.monotonic_ns >= wanted.until and ballot not in shared):
                del self._wanted[ballot]
            if lot:
                self._out.emit(LotDrawn(ballot, lot))
            elif ballot in self._wanted:
                self._look(ballot, wanted, now)

    def _shared(self) -> list[bytes]:
        """The lots that somebody honest has pledged for, where this peer is an elector."""
        roll = self._electorates.asked
        if roll is None or self._keyring.peer not in roll.electors:
            return []
        drawing = self._lots.drawing.items()
        return [ballot for ballot, each in drawing if len(each.pledged) > roll.tolerates]

    def _look(self, ballot: bytes, wanted: WantedLot, now: Now) -> None:
        drawing = self._lots.drawing.get(ballot)
        own = None if drawing is None else drawing.of(self._keyring.peer)
        if drawing is None or not drawing.is_closed:
            kind = "" if own else "pledge"
        else:
            kind = "reveal" if own and not own.told else "wait"
        if kind != wanted.kind:
            wanted.kind = kind
            wanted.at = now.monotonic_ns + (WAIT_NS if kind == "wait" else 0)
        if not kind or now.monotonic_ns < wanted.at:
            return
        wanted.at = now.monotonic_ns + AGAIN_NS
        if wanted.said is not None and self._orders.is_under_way(wanted.said):
            return
        action: Pledge | Reveal
        if drawing is None or not drawing.is_closed:
            action = Pledge(ballot, now.wall_ns, hash_of_secret(self._secret(ballot, now.wall_ns)))
        elif own and not own.told:
            action = Reveal(ballot, (self._secret(ballot, own.nonce),))
        else:
            action = Reveal(ballot, self._heard(ballot, drawing), has_waited=True)
        said = PutInOrder(UNASKED, (action,))
        try:
            self._orders.accept(said)
            wanted.said = said
        except Refused:
            wanted.at = now.monotonic_ns + REFUSED_NS

    def _heard(self, ballot: bytes, drawing: Drawing) -> tuple[bytes, ...]:
        """The secrets in orders that no leader has put into a block."""
        missing = [each for each in drawing.pledged if not each.told]
        said = [
            secret
            for each in missing
            for action in self._orders.pool.actions_of(each.elector)
            if isinstance(action, Reveal) and action.ballot == ballot
            for secret in action.secrets
        ]
        hashes = {each.secret for each in missing}
        return tuple(secret for secret in dict.fromkeys(said) if hash_of_secret(secret) in hashes)

    def _secret(self, ballot: bytes, nonce: int) -> bytes:
        return hashlib.sha256(self._keyring.sign(LOT_DOMAIN, encode((ballot, nonce)))).digest()
