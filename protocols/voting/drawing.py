"""This elector's part in drawing a panel's lot: it pledges a secret, and later reveals it.

An elector takes part if one of its own ballots needs the lot, or if more than f electors have
pledged for it, since one of those is honest. So an opener that shows its question to only a few
electors, or ends it early, can neither inspect the secrets of one drawing after another nor leave
drawings that never end.

The elector reads the ledger, and submits whichever of its actions is missing there. Every action is
idempotent, so nothing is kept over a restart: the ballot asks again, and the secret is the hash of
a deterministic signature. The elector waits one second for the other secrets to reach the ledger.
It then reveals, on their electors' behalf, those in orders that no leader has put into a block, so
that a leader cannot choose among them. See docs/design/voting.md#panels.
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
"""The most lots that this peer waits for. The oldest is evicted."""
WAIT_NS = SECOND_NS
"""How long an elector waits for the others' secrets after its own is revealed."""
AGAIN_NS = SECOND_NS
REFUSED_NS = SECOND_NS // 4
UNASKED = -(1 << 62)
"""The request number for actions whose results nobody awaits, as the ledger shows their effect."""
LOT_DOMAIN = "voting.lot-secret"
"""The signature domain for secrets. A secret is the hash of a signature."""


class WantedLot(msgspec.Struct):
    """This elector's progress in one drawing: its next action (`kind`), and when that is due.

    `said` is the last action that it submitted. A local ballot waits for the lot until `until`.
    """

    until: Instant = 0
    kind: str = ""
    at: Instant = 0
    said: PutInOrder | None = None


class LotDrawing:
    """Submits this elector's pledges and reveals to the log, and reports the lots drawn."""

    def __init__(
        self, keyring: Keyring, chain: Chain, orders: Orders,
        out: Outbox, electorates: Electorates,
    ) -> None:  # fmt: skip
        self._keyring = keyring
        self._lots = chain.ledger.lots
        self._orders = orders
        self._out = out
        self._electorates = electorates
        self._wanted: dict[bytes, WantedLot] = {}

    def want(self, command: LotWanted, now: Now) -> None:
        """Start taking part in the drawing of a ballot's lot, for the time that it has left."""
        if len(self._wanted) >= WANTED_LIMIT:
            del self._wanted[next(iter(self._wanted))]
        until = now.monotonic_ns + command.left_ms * MILLISECOND_NS
        self._wanted[command.ballot] = WantedLot(until)

    def deadline(self) -> Instant | None:
        """Return when `go_on` must next be called, or None if no action is pending."""
        return min((each.at for each in self._wanted.values() if each.kind), default=None)

    def go_on(self, now: Now) -> None:
        """Submit the pledges and reveals that the ledger lacks, and emit finished `LotDrawn`s."""
        shared = self._well_pledged()
        for ballot in shared:
            self._wanted.setdefault(ballot, WantedLot())
        for ballot, wanted in list(self._wanted.items()):
            lot = self._lots.drawn.get(ballot, b"")
            if lot or (now.monotonic_ns >= wanted.until and ballot not in shared):
                del self._wanted[ballot]
            if lot:
                self._out.emit(LotDrawn(ballot, lot))
            elif ballot in self._wanted:
                self._submit_next_action(ballot, wanted, now)

    def _well_pledged(self) -> list[bytes]:
        """Return the ballots for which over f electors have pledged, if this peer is an elector."""
        roll = self._electorates.asked
        if roll is None or self._keyring.peer not in roll.electors:
            return []
        drawing = self._lots.drawing.items()
        return [ballot for ballot, each in drawing if len(each.pledged) > roll.tolerates]

    def _submit_next_action(self, ballot: bytes, wanted: WantedLot, now: Now) -> None:
        """Submit this elector's next action in a drawing, if it is due and not yet under way."""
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
            action = Reveal(ballot, self._secrets_in_pool(ballot, drawing), has_waited=True)
        said = PutInOrder(UNASKED, (action,))
        try:
            self._orders.accept(said)
            wanted.said = said
        except Refused:
            wanted.at = now.monotonic_ns + REFUSED_NS

    def _secrets_in_pool(self, ballot: bytes, drawing: Drawing) -> tuple[bytes, ...]:
        """Return the missing secrets that are in pooled orders, but not yet in any block."""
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
