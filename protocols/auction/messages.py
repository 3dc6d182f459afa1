"""What issuers and bidders say to each other. Nothing here is signed: CURVE names the sender.

An invitation states the length of the bidding window and of the lease. It also fixes the
candidates, their reputation multipliers and the seed that breaks ties, so the issuer cannot adjust
these after it has seen the bids.

A peer is blamed only for behaviour that lost, duplicated or late messages and restarts cannot
explain.
"""

from functools import lru_cache
from typing import Annotated

import msgspec

from protocols.identity import text_id
from protocols.quotes import QUOTES_PER_PEER_LIMIT, Quote, QuoteRequest
from protocols.signals import (
    SELLERS_LIMIT,
    LabelsField,
    PriorityField,
    SellerGroups,
    SellerName,
    ShareField,
)
from protocols.wire import CountField, Message, NameField, PeerIdField

BIDDERS_PER_LOT_LIMIT = 64
UNITS_PER_BID_LIMIT = 256
BUSY, NO_SKILL, TOO_MANY, DISTRUSTED = "busy", "no-skill", "too-many-lots", "distrusted"
"""The reasons for a `Decline`."""
REASON_LIMIT = 256
ISSUER_BYTES = 10
"""Bytes of the issuer's id inside the name of a lot: 80 bits, too many to find a second key for."""
PREFIXES_LIMIT = 1024
"""Issuers whose prefix is kept computed."""

TASK_LOT = "-task"
"""How the name of a lot for one task ends."""

LotId = Annotated[str, msgspec.Meta(max_length=64)]
HashField = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class Unit(msgspec.Struct, frozen=True, array_like=True):
    """One step of a supply schedule: what the next unit would cost.

    `completion_us`: when the first task in this slot would be done, microseconds from now.
    `cost`: in millionths of the mesh's unit of account. `confidence`: in millionths.
    """

    completion_us: CountField
    cost: CountField
    confidence: Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]


Schedule = Annotated[tuple[Unit, ...], msgspec.Meta(max_length=UNITS_PER_BID_LIMIT)]


class Candidate(msgspec.Struct, frozen=True, array_like=True):
    """A peer invited to a lot, with the multiplier its bids carry (millionths; 1_000_000 = 1)."""

    peer: PeerIdField
    multiplier: CountField
    delay_us: CountField = 0
    """The round trips that a task at this peer would take, as the issuer has it; 0 for itself."""


Sellers = Annotated[
    tuple[tuple[SellerName, ShareField], ...], msgspec.Meta(max_length=SELLERS_LIMIT)
]


class Invite(Message, frozen=True, array_like=True, tag="auction.invite"):
    """An issuer opens a lot. Candidates, multipliers and tie-break seed are fixed here."""

    lot: LotId
    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]
    units: CountField
    estimate_us: CountField
    window_us: CountField
    lease_us: CountField
    seed: HashField
    candidates: Annotated[tuple[Candidate, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]
    held: CountField = 0
    """How many slots of the skill the issuer holds already, at whomever."""
    seal: Annotated[bytes, msgspec.Meta(max_length=32)] = b""
    """In a pair, the issuer's own commitment; empty where it does not bid."""
    requires: LabelsField = ()
    """The labels that the offered slots must have."""
    priority: PriorityField = 0
    urgent: CountField = 0
    """The highest priority in the issuer's queue, and about how many tasks wait with it."""
    band: CountField = 0
    sellers: Sellers | None = None
    """The recipient's part of the shortlist. It bids for the first of these that has room."""


class Commit(Message, frozen=True, array_like=True, tag="auction.commit"):
    """A bidder's sealed bid: H(lot, bidder, nonce, schedule)."""

    lot: LotId
    commitment: HashField


class Decline(Message, frozen=True, array_like=True, tag="auction.decline"):
    """A bidder has no capacity, or does not host the skill."""

    lot: LotId
    reason: Annotated[str, msgspec.Meta(max_length=REASON_LIMIT)]
    retry_us: CountField = 0
    """When asking again may help, microseconds from now; 0 where the bidder cannot tell."""


class Sealed(msgspec.Struct, frozen=True, array_like=True):
    """One line of a book: who committed to what."""

    bidder: PeerIdField
    commitment: HashField


class Book(Message, frozen=True, array_like=True, tag="auction.book"):
    """The window is closed: all commitments, to all candidates."""

    lot: LotId
    sealed: Annotated[tuple[Sealed, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]


class Reveal(Message, frozen=True, array_like=True, tag="auction.reveal"):
    """A bidder opens its bid, to the issuer and every other bidder of the book."""

    lot: LotId
    nonce: HashField
    schedule: Schedule
    seller: SellerName | None = None


class InviteQuotes(Message, frozen=True, array_like=True, tag="auction.invite-quotes"):
    """An issuer opens a lot for one task, and waits this long for the quote handlers."""

    lot: LotId
    timeout_ms: CountField
    request: QuoteRequest


class RevealQuotes(Message, frozen=True, array_like=True, tag="auction.reveal-quotes"):
    """A bidder opens the answers of its agents, to the issuer only."""

    lot: LotId
    nonce: HashField
    quotes: Annotated[tuple[Quote, ...], msgspec.Meta(max_length=QUOTES_PER_PEER_LIMIT)]


ToTaskIssuer = Commit | Decline | RevealQuotes


class Opened(msgspec.Struct, frozen=True, array_like=True):
    """A reveal as an award carries it."""

    bidder: PeerIdField
    nonce: HashField
    schedule: Schedule


class Winner(msgspec.Struct, frozen=True, array_like=True):
    """How many slots a bidder won."""

    bidder: PeerIdField
    slots: CountField


class Award(Message, frozen=True, array_like=True, tag="auction.award"):
    """The outcome, with all that is needed to compute it again."""

    lot: LotId
    sealed: Annotated[tuple[Sealed, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]
    opened: Annotated[tuple[Opened, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]
    winners: Annotated[tuple[Winner, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]
    limits: Annotated[tuple[Winner, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)] = ()
    """Bidders that forfeited slots: no more units of their schedules count than these."""


class Accept(Message, frozen=True, array_like=True, tag="auction.accept"):
    """A winner recomputed the clearing, agrees, and holds its slots ready."""

    lot: LotId


class Forfeit(Message, frozen=True, array_like=True, tag="auction.forfeit"):
    """A winner cannot (or will not) provide some of its slots; they go to the next bid."""

    lot: LotId
    slots: CountField
    reason: Annotated[str, msgspec.Meta(max_length=REASON_LIMIT)]
    kept: CountField = 0
    """How many slots of the lot the bidder still provides: absolute, so repetition is harmless."""


class Renew(Message, frozen=True, array_like=True, tag="auction.renew"):
    """The issuer still holds these many slots of the lot; the lease starts again."""

    lot: LotId
    slots: CountField
    priority: PriorityField = 0
    """The priority of the tasks that the slots take next."""


class Release(Message, frozen=True, array_like=True, tag="auction.release"):
    """The issuer gives slots back, does not need a bid, or no longer waits for room."""

    lot: LotId
    slots: CountField
    kept: CountField = 0
    """How many slots of the lot the issuer still holds: absolute, so repetition is harmless."""


class Vacancy(Message, frozen=True, array_like=True, tag="auction.vacancy"):
    """A bidder that declined this issuer for want of room has room again."""

    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]
    slots: CountField


class Recall(Message, frozen=True, array_like=True, tag="auction.recall"):
    """A bidder wants slots of a lot back, as tasks end: another issuer has waited for long."""

    lot: LotId
    slots: CountField
    held: CountField
    """How many slots of the skill the one that waits holds."""
    if_idle: bool = False
    """Only slots with nothing to run, and those at once: fairness is no reason to keep them."""
    priority: PriorityField = 0
    """The priority of the one that waits."""
    is_turn: bool = False
    """It is the turn of the lower priorities, so the issuer's own priority is ignored."""


class AskPrices(Message, frozen=True, array_like=True, tag="auction.ask-prices"):
    """An issuer asks for a skill's `PriceList`, now and whenever it changes in the near future."""

    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]


class AskNewerPrices(AskPrices, frozen=True, tag="auction.ask-newer-prices"):
    """The same from an issuer that has the list with this serial."""

    serial: tuple[CountField, CountField]


class PricesUnchanged(Message, frozen=True, array_like=True, tag="auction.prices-unchanged"):
    """Answers `AskNewerPrices` if that list is still true."""

    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]
    serial: tuple[CountField, CountField]


class PriceList(Message, frozen=True, array_like=True, tag="auction.price-list"):
    """A host's sellers of a skill, by their labels. `serial` is its boot and a counter."""

    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]
    serial: tuple[CountField, CountField]
    groups: SellerGroups


@lru_cache(maxsize=PREFIXES_LIMIT)
def lot_prefix(issuer: bytes) -> str:
    """How the names of all lots of an issuer begin."""
    return text_id(issuer[:ISSUER_BYTES]) + "-"


def lot_id(issuer: bytes, boot: int, counter: int) -> str:
    """The name of a lot, at most 64 characters: the issuer, its boot, a counter.

    It never repeats, and it says who may use it: bidders ignore invitations whose name is
    not their sender's, so nobody can occupy another issuer's names.
    """
    return f"{lot_prefix(issuer)}{boot}-{counter}"


def lot_boot(lot: str, issuer: bytes) -> int | None:
    """The boot of `issuer` in which the lot was opened; None if the name is not its own."""
    prefix = lot_prefix(issuer)
    if not lot.startswith(prefix):
        return None
    boot, dash, counter = lot[len(prefix) :].partition("-")
    if not dash or not _is_number(boot) or not _is_number(counter):
        return None
    return int(boot)


def is_task_lot(lot: str) -> bool:
    """Return whether a name is that of a lot for one task, and not for slots."""
    return lot.endswith(TASK_LOT)


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= 20


KINDS = (
    Invite,
    Commit,
    Decline,
    Book,
    Reveal,
    InviteQuotes,
    RevealQuotes,
    Award,
    Accept,
    Forfeit,
    Renew,
    Release,
    Vacancy,
    Recall,
    AskPrices,
    PriceList,
    AskNewerPrices,
    PricesUnchanged,
)
