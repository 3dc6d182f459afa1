"""Fewer voters than electors: a lot that nobody chooses, and the panel that it draws.

A panel of v voters is the first v electors by a hash of its lot, so nobody can be put on it or
kept off it. All electors settle which answers count; only the panel answers. Its bound is
f_v = ⌊(v−1)/3⌋: an outcome is certified if no more than so many of the panel lie, which is an
**assumption**, stated in the certificate by the size of the panel. With all electors voting there
is none beyond f itself.

Each ballot of a panel has a lot, made of several electors' secrets:

    pledged   q electors have put the hashes of their secrets in order; all others come too late
    told      all of their secrets are in order; or q electors have waited for them by their own
              clocks, and told whatever they have heard; and f + 1 secrets are there
    drawn     the lot is a hash of the ballot's id and of the secrets

`Lots` is a part of the ledger, and as deterministic. Neither log time nor what a leader leaves out
of its blocks decides which secrets count: an honest elector's is told by all that have heard it.
docs/design/voting.md#panels says what it is for, and what liars can do.

Invariants:
    bounded-lots: the lots that are being drawn, and those that are remembered, have limits.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable
from fractions import Fraction
from math import comb
from typing import Annotated

import msgspec

from protocols.quorum import quorum, tolerated
from protocols.voting.electorate import ELECTORS_LIMIT
from protocols.wire import CountField

DRAWING_MS = 60_000
"""So long in log time electors have for pledges, and then for secrets, before it begins anew."""
DRAWING_LIMIT = 256
"""Lots that are being drawn."""
DRAWN_LIMIT = 1_024
"""Lots that are remembered."""
SECRET_DOMAIN = b"stigmesh/voting.secret/1\x00"
LOT_DOMAIN = b"stigmesh/voting.lot/1\x00"

HashField = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
PANEL_DOMAIN = b"stigmesh/voting.panel/1\x00"
LOT_BYTES = 32


class Pledge(msgspec.Struct, frozen=True, array_like=True, tag="pledge"):
    """An elector has a secret for a ballot's lot; `secret` is its hash."""

    ballot: HashField
    nonce: CountField
    secret: HashField


class Reveal(msgspec.Struct, frozen=True, array_like=True, tag="reveal"):
    """It tells its secret; or all that it has heard of, once it `has_waited` for the others'."""

    ballot: HashField
    secrets: Annotated[tuple[HashField, ...], msgspec.Meta(max_length=ELECTORS_LIMIT)]
    has_waited: bool = False


class Pledged(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One elector's part in a lot; `told` is its secret, empty before it has told."""

    elector: bytes
    nonce: int
    secret: bytes
    told: bytes = b""


class Drawing(msgspec.Struct, frozen=True, array_like=True):
    """A lot that is being drawn.

    Attributes:
        since_ms: when the first elector pledged, or the last that could.
        is_closed: whether nobody can pledge any more.
        pledged: the electors' parts, in the order in which they came; the first began it.
        waited: the electors that wait for no more secrets.
    """

    since_ms: int
    is_closed: bool
    pledged: tuple[Pledged, ...]
    waited: tuple[bytes, ...] = ()

    def of(self, elector: bytes) -> Pledged | None:
        """What an elector has pledged."""
        return next((each for each in self.pledged if each.elector == elector), None)


class LotsState(msgspec.Struct, frozen=True, array_like=True):
    """All lots as they are written down, the oldest first, and of which epoch's electors."""

    epoch: int = 0
    drawing: tuple[tuple[bytes, Drawing], ...] = ()
    drawn: tuple[tuple[bytes, bytes], ...] = ()


class Lots:
    """The lots of the log.

    Attributes:
        drawing: those that are not drawn yet, by their ballots.
        drawn: the lots of the last ballots.
    """

    def __init__(self) -> None:
        self.drawing: dict[bytes, Drawing] = {}
        self.drawn: dict[bytes, bytes] = {}
        self._epoch = 0

    def begin(self, time_ms: int, epoch: int) -> None:
        """A block of the electors of an epoch comes: what was not drawn in time begins anew.

        So does all that is being drawn when the electors change: those that lie among the ones
        before and the ones of today may together be more than f.
        """
        if epoch != self._epoch:
            self._epoch = epoch
            self.drawing.clear()
        for ballot, drawing in list(self.drawing.items()):
            if time_ms >= drawing.since_ms + DRAWING_MS:
                del self.drawing[ballot]

    def apply(self, elector: bytes, action: Pledge | Reveal, time_ms: int, count: int) -> str:
        """Takes what one of `count` electors pledges or tells.

        Returns:
            Why it changes nothing: ``late`` or ``full``; else empty.
        """
        if isinstance(action, Pledge):
            return self._pledge(elector, action, time_ms, count)
        drawing = self.drawing.get(action.ballot)
        if drawing is None or not drawing.is_closed:
            return "late"
        secrets = {hash_of_secret(secret): secret for secret in action.secrets}
        pledged = tuple(
            msgspec.structs.replace(each, told=secrets.get(each.secret, each.told))
            for each in drawing.pledged
        )
        waited = drawing.waited
        if action.has_waited and elector not in waited:
            waited = (*waited, elector)
        told = {each.elector: each.told for each in pledged if each.told}
        is_enough = len(waited) >= quorum(count) and len(told) > tolerated(count)
        if len(told) < len(pledged) and not is_enough:
            self.drawing[action.ballot] = Drawing(drawing.since_ms, True, pledged, waited)
            return ""
        del self.drawing[action.ballot]
        self.drawn[action.ballot] = lot_of(action.ballot, (told[each] for each in sorted(told)))
        if len(self.drawn) > DRAWN_LIMIT:
            del self.drawn[next(iter(self.drawn))]
        return ""

    def _pledge(self, elector: bytes, action: Pledge, time_ms: int, count: int) -> str:
        if action.ballot in self.drawn:
            return "late"
        drawing = self.drawing.get(action.ballot)
        if drawing is None:
            if not self._make_room(count):
                return "full"
            drawing = Drawing(time_ms, False, ())
        if drawing.is_closed or drawing.of(elector):
            return "late"
        pledged = (*drawing.pledged, Pledged(elector, action.nonce, action.secret))
        is_closed = len(pledged) >= quorum(count)
        since_ms = time_ms if is_closed else drawing.since_ms
        self.drawing[action.ballot] = Drawing(since_ms, is_closed, pledged)
        return ""

    def _make_room(self, count: int) -> bool:
        """Drops a lot that liars alone may have begun: the oldest of whoever has begun the most."""
        if len(self.drawing) < DRAWING_LIMIT:
            return True
        begun = {
            ballot: drawing.pledged[0].elector
            for ballot, drawing in self.drawing.items()
            if len(drawing.pledged) <= tolerated(count)
        }
        if not begun:
            return False
        ((greediest, _),) = Counter(begun.values()).most_common(1)
        del self.drawing[next(ballot for ballot, who in begun.items() if who == greediest)]
        return True

    def state(self) -> LotsState:
        """All of it."""
        return LotsState(self._epoch, tuple(self.drawing.items()), tuple(self.drawn.items()))

    def restore(self, state: LotsState) -> None:
        """Takes what was written down."""
        self._epoch = state.epoch
        self.drawing, self.drawn = dict(state.drawing), dict(state.drawn)

    def check(self) -> None:
        """Asserts the invariant."""
        assert len(self.drawing) <= DRAWING_LIMIT, "bounded-lots"
        assert len(self.drawn) <= DRAWN_LIMIT, "bounded-lots"


def hash_of_secret(secret: bytes) -> bytes:
    """What stands for a secret before it is told."""
    return hashlib.sha256(SECRET_DOMAIN + secret).digest()


def lot_of(ballot: bytes, secrets: Iterable[bytes]) -> bytes:
    """The lot of a ballot, from the secrets in the order of their electors' ids."""
    return hashlib.sha256(LOT_DOMAIN + ballot + b"".join(secrets)).digest()


def panel_of(lot: bytes, electors: int, size: int) -> tuple[int, ...]:
    """The indices of those that vote, in order; all electors where `size` is 0."""
    places = range(electors)
    if not size:
        return tuple(places)
    drawn = sorted(places, key=lambda place: _key(lot, place))
    return tuple(sorted(drawn[:size]))


def risk(electors: int, liars: int, size: int, bound: int) -> Fraction:
    """The chance that a panel drawn at random holds more than `bound` of so many liars."""
    ways = sum(
        comb(liars, lying) * comb(electors - liars, size - lying)
        for lying in range(bound + 1, min(liars, size) + 1)
    )
    return Fraction(ways, comb(electors, size))


def _key(lot: bytes, place: int) -> bytes:
    return hashlib.sha256(PANEL_DOMAIN + lot + bytes([place])).digest()
