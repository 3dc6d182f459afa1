"""Panels: a random subset of the electors that votes in a ballot, chosen by an unbiased lot.

A *lot* is a random seed. A panel of v voters is the first v electors by a hash of its lot, so no
peer can put an elector on it or keep one off it. Only the panel answers, but all electors agree on
which answers count. The panel's bound is f_v = ⌊(v−1)/3⌋: an outcome is certified if no more than
that many of the panel lie. This is an **assumption**, which the certificate states by the size of
the panel. If all electors vote, nothing is assumed beyond f itself.

Each ballot with a panel has its own lot, which is made from several electors' secrets by commit and
reveal:

    pledged   the log has the hashes of q electors' secrets; any further pledge is too late
    revealed  the log has all of those secrets; or it has f + 1 of them, and q electors have
              stopped waiting by their own clocks and have revealed all that they had heard
    drawn     the lot is a hash of the ballot's id and of the revealed secrets

`Lots` is part of the ledger, and is equally deterministic. Neither log time nor what a leader
leaves out of its blocks decides which secrets count, because every elector that has heard an honest
elector's secret reveals it. docs/design/voting.md#panels says what panels are for, and what
dishonest electors can do.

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
"""The log time that electors have for pledges, and again for reveals, before a drawing restarts."""
DRAWING_LIMIT = 256
"""The most lots that are being drawn at one time."""
DRAWN_LIMIT = 1_024
"""The most finished lots that the ledger remembers."""
SECRET_DOMAIN = b"stigmesh/voting.secret/1\x00"
LOT_DOMAIN = b"stigmesh/voting.lot/1\x00"

HashField = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
PANEL_DOMAIN = b"stigmesh/voting.panel/1\x00"
LOT_BYTES = 32


class Pledge(msgspec.Struct, frozen=True, array_like=True, tag="pledge"):
    """An elector's commitment to its secret for a ballot's lot. `secret` is the secret's hash."""

    ballot: HashField
    nonce: CountField
    secret: HashField


class Reveal(msgspec.Struct, frozen=True, array_like=True, tag="reveal"):
    """An elector's reveal of its secret for a ballot's lot.

    With `has_waited`, the elector has stopped waiting, and reveals the other secrets that it has
    heard.
    """

    ballot: HashField
    secrets: Annotated[tuple[HashField, ...], msgspec.Meta(max_length=ELECTORS_LIMIT)]
    has_waited: bool = False


class Pledged(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One elector's pledge in a drawing. `told` is its secret, or empty until that is revealed."""

    elector: bytes
    nonce: int
    secret: bytes
    told: bytes = b""


class Drawing(msgspec.Struct, frozen=True, array_like=True):
    """A lot that is being drawn.

    Attributes:
        since_ms: the log time of the first pledge, or of the pledge that closed the drawing.
        is_closed: whether a quorum has pledged, so that no further pledge is accepted.
        pledged: the pledges in log order. The first one began the drawing.
        waited: the electors that wait for no more secrets.
    """

    since_ms: int
    is_closed: bool
    pledged: tuple[Pledged, ...]
    waited: tuple[bytes, ...] = ()

    def of(self, elector: bytes) -> Pledged | None:
        """Return an elector's pledge in this drawing, or None if it has not pledged."""
        return next((each for each in self.pledged if each.elector == elector), None)


class LotsState(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of `Lots`: open drawings and finished lots, oldest first, and their epoch."""

    epoch: int = 0
    drawing: tuple[tuple[bytes, Drawing], ...] = ()
    drawn: tuple[tuple[bytes, bytes], ...] = ()


class Lots:
    """The ledger's record of the drawings in progress, and of the lots that were drawn.

    Attributes:
        drawing: the drawings in progress, by ballot.
        drawn: the lots of the most recent ballots, by ballot.
    """

    def __init__(self) -> None:
        self.drawing: dict[bytes, Drawing] = {}
        self.drawn: dict[bytes, bytes] = {}
        self._epoch = 0

    def begin(self, time_ms: int, epoch: int) -> None:
        """Before applying a block, drop the drawings that have timed out, so that they restart.

        All drawings are dropped when the epoch changes, because the dishonest electors of the old
        and the new roll may together be more than f.
        """
        if epoch != self._epoch:
            self._epoch = epoch
            self.drawing.clear()
        for ballot, drawing in list(self.drawing.items()):
            if time_ms >= drawing.since_ms + DRAWING_MS:
                del self.drawing[ballot]

    def apply(self, elector: bytes, action: Pledge | Reveal, time_ms: int, count: int) -> str:
        """Apply a pledge or reveal by one of `count` electors, and draw the lot if it is complete.

        Returns:
            An empty string, or the reason why the action was rejected: ``late`` or ``full``.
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
        """Make room for a new drawing if the table is full, and return whether there is room.

        Only a drawing with at most f pledges is evicted: the oldest of the elector that began most
        of those.
        """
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
        """Return all drawings and lots in the form that the ledger stores."""
        return LotsState(self._epoch, tuple(self.drawing.items()), tuple(self.drawn.items()))

    def restore(self, state: LotsState) -> None:
        """Replace all drawings and lots with those of a stored state."""
        self._epoch = state.epoch
        self.drawing, self.drawn = dict(state.drawing), dict(state.drawn)

    def check(self) -> None:
        """Assert that the drawings and the remembered lots are within their limits."""
        assert len(self.drawing) <= DRAWING_LIMIT, "bounded-lots"
        assert len(self.drawn) <= DRAWN_LIMIT, "bounded-lots"


def hash_of_secret(secret: bytes) -> bytes:
    """Return the hash with which an elector pledges a secret before revealing it."""
    return hashlib.sha256(SECRET_DOMAIN + secret).digest()


def lot_of(ballot: bytes, secrets: Iterable[bytes]) -> bytes:
    """Hash the revealed secrets, in the order of their electors' ids, into a ballot's lot."""
    return hashlib.sha256(LOT_DOMAIN + ballot + b"".join(secrets)).digest()


def panel_of(lot: bytes, electors: int, size: int) -> tuple[int, ...]:
    """Return the sorted indices of the `size` voters that a lot selects; all if `size` is 0."""
    places = range(electors)
    if not size:
        return tuple(places)
    drawn = sorted(places, key=lambda place: _key(lot, place))
    return tuple(sorted(drawn[:size]))


def risk(electors: int, liars: int, size: int, bound: int) -> Fraction:
    """Return the chance that a random panel of `size` has more than `bound` of the `liars`."""
    ways = sum(
        comb(liars, lying) * comb(electors - liars, size - lying)
        for lying in range(bound + 1, min(liars, size) + 1)
    )
    return Fraction(ways, comb(electors, size))


def _key(lot: bytes, place: int) -> bytes:
    return hashlib.sha256(PANEL_DOMAIN + lot + bytes([place])).digest()
