"""The messages between issuers and bidders. None is signed, as CURVE authenticates the sender.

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
"""How many bytes of the issuer's id a lot's name has. 80 bits are too many to find a second key."""
PREFIXES_LIMIT = 1024
"""The most issuers whose lot name prefixes are cached."""

TASK_LOT = "-task"
"""The suffix of the name of a lot that is for one task."""

LotId = Annotated[str, msgspec.Meta(max_length=64)]
HashField = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class Unit(msgspec.Struct, frozen=True, array_like=True):
    """One step of a supply schedule: the bidder's offer for one more slot.

    `completion_us` is the time from now until the first task in this slot would finish. `cost` is
    in millionths of the mesh's unit of account. `confidence` is the chance of success in
    millionths.
    """

    completion_us: CountField
    cost: CountField
    confidence: Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]


Schedule = Annotated[tuple[Unit, ...], msgspec.Meta(max_length=UNITS_PER_BID_LIMIT)]


class Candidate(msgspec.Struct, frozen=True, array_like=True):
    """A peer that is invited to a lot, with the multiplier for its claimed durations.

    The multiplier is in millionths, so 1_000_000 leaves a claim unchanged.
    """

    peer: PeerIdField
    multiplier: CountField
    delay_us: CountField = 0
    """The issuer's estimate of the round trips that a task at this peer adds; 0 for the issuer."""


Sellers = Annotated[
    tuple[tuple[SellerName, ShareField], ...], msgspec.Meta(max_length=SELLERS_LIMIT)
]


class Invite(Message, frozen=True, array_like=True, tag="auction.invite"):
    """An issuer's invitation to bid for `units` slots of a skill, which opens a lot.

    It fixes the candidates, their multipliers and the seed that breaks ties.
    """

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
    """How many slots the issuer already holds for this demand, at all bidders together."""
    seal: Annotated[bytes, msgspec.Meta(max_length=32)] = b""
    """In a pair, the issuer's own commitment. It is empty if the issuer does not bid."""
    requires: LabelsField = ()
    """The labels that the offered slots must have."""
    priority: PriorityField = 0
    urgent: CountField = 0
    """About how many tasks wait at `priority`, which is the highest in the issuer's queue."""
    band: CountField = 0
    sellers: Sellers | None = None
    """The recipient's sellers on the shortlist. It bids for the first of them that has room."""


class Commit(Message, frozen=True, array_like=True, tag="auction.commit"):
    """A bidder's sealed bid: H(lot, bidder, nonce, schedule)."""

    lot: LotId
    commitment: HashField


class Decline(Message, frozen=True, array_like=True, tag="auction.decline"):
    """A bidder's refusal to bid in a lot, for example because it is busy or lacks the skill."""

    lot: LotId
    reason: Annotated[str, msgspec.Meta(max_length=REASON_LIMIT)]
    retry_us: CountField = 0
    """The microseconds after which asking again may help; 0 if the bidder cannot tell."""


class Sealed(msgspec.Struct, frozen=True, array_like=True):
    """One line of a lot's book: a bidder and the commitment to its bid."""

    bidder: PeerIdField
    commitment: HashField


class Book(Message, frozen=True, array_like=True, tag="auction.book"):
    """The issuer's list of all commitments. It closes the bidding, and asks bidders to reveal."""

    lot: LotId
    sealed: Annotated[tuple[Sealed, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]


class Reveal(Message, frozen=True, array_like=True, tag="auction.reveal"):
    """A bidder's opened bid, sent to the issuer and to a few other bidders as witnesses."""

    lot: LotId
    nonce: HashField
    schedule: Schedule
    seller: SellerName | None = None


class InviteQuotes(Message, frozen=True, array_like=True, tag="auction.invite-quotes"):
    """An issuer's invitation to quote for one task. Quote handlers have `timeout_ms` to answer."""

    lot: LotId
    timeout_ms: CountField
    request: QuoteRequest


class RevealQuotes(Message, frozen=True, array_like=True, tag="auction.reveal-quotes"):
    """A bidder's opened quotes, one for each of its agents, sent only to the issuer."""

    lot: LotId
    nonce: HashField
    quotes: Annotated[tuple[Quote, ...], msgspec.Meta(max_length=QUOTES_PER_PEER_LIMIT)]


ToTaskIssuer = Commit | Decline | RevealQuotes


class Opened(msgspec.Struct, frozen=True, array_like=True):
    """A bidder's revealed schedule and nonce, as an `Award` lists them."""

    bidder: PeerIdField
    nonce: HashField
    schedule: Schedule


class Winner(msgspec.Struct, frozen=True, array_like=True):
    """How many slots a bidder won."""

    bidder: PeerIdField
    slots: CountField


class Award(Message, frozen=True, array_like=True, tag="auction.award"):
    """A lot's winners, with the book and the reveals from which any bidder can recompute them."""

    lot: LotId
    sealed: Annotated[tuple[Sealed, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]
    opened: Annotated[tuple[Opened, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]
    winners: Annotated[tuple[Winner, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)]
    limits: Annotated[tuple[Winner, ...], msgspec.Meta(max_length=BIDDERS_PER_LOT_LIMIT)] = ()
    """For each bidder that forfeited slots, how many units of its schedule still count."""


class Accept(Message, frozen=True, array_like=True, tag="auction.accept"):
    """A winner's confirmation that it has recomputed the clearing, and has granted its slots."""

    lot: LotId


class Forfeit(Message, frozen=True, array_like=True, tag="auction.forfeit"):
    """A winner's notice that it does not provide some of its slots, which go to the next bid."""

    lot: LotId
    slots: CountField
    reason: Annotated[str, msgspec.Meta(max_length=REASON_LIMIT)]
    kept: CountField = 0
    """How many slots of the lot the bidder still provides. It is absolute, so repeats are safe."""


class Renew(Message, frozen=True, array_like=True, tag="auction.renew"):
    """The issuer's renewal of its lease on the `slots` slots that it still holds of a lot."""

    lot: LotId
    slots: CountField
    priority: PriorityField = 0
    """The priority of the tasks that the slots take next."""


class Release(Message, frozen=True, array_like=True, tag="auction.release"):
    """The issuer's notice that it returns slots, does not need a bid, or has stopped waiting."""

    lot: LotId
    slots: CountField
    kept: CountField = 0
    """How many slots of the lot the issuer still holds. It is absolute, so repeats are safe."""


class Vacancy(Message, frozen=True, array_like=True, tag="auction.vacancy"):
    """A bidder's notice that it has free slots again, to an issuer that it declined as busy."""

    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]
    slots: CountField


class Recall(Message, frozen=True, array_like=True, tag="auction.recall"):
    """A bidder's request that an issuer return slots as their tasks end, for a waiting issuer."""

    lot: LotId
    slots: CountField
    held: CountField
    """How many slots the waiting issuer holds."""
    if_idle: bool = False
    """Whether only idle slots are recalled. They are returned at once, regardless of fairness."""
    priority: PriorityField = 0
    """The priority of the waiting issuer."""
    is_turn: bool = False
    """Whether it is the turn of the lower priorities, so that the holder's priority is ignored."""


class AskPrices(Message, frozen=True, array_like=True, tag="auction.ask-prices"):
    """An issuer asks for a skill's `PriceList`, now and whenever it changes in the near future."""

    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]


class AskNewerPrices(AskPrices, frozen=True, tag="auction.ask-newer-prices"):
    """An `AskPrices` from an issuer that already has the price list with this serial."""

    serial: tuple[CountField, CountField]


class PricesUnchanged(Message, frozen=True, array_like=True, tag="auction.prices-unchanged"):
    """The reply to `AskNewerPrices` if the issuer's price list is still current."""

    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]
    serial: tuple[CountField, CountField]


class PriceList(Message, frozen=True, array_like=True, tag="auction.price-list"):
    """A host's standing prices for a skill: its sellers, grouped by their labels.

    `serial` is the host's boot and a counter.
    """

    skill: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]
    serial: tuple[CountField, CountField]
    groups: SellerGroups


@lru_cache(maxsize=PREFIXES_LIMIT)
def lot_prefix(issuer: bytes) -> str:
    """Return the prefix, made from the issuer's id, with which the names of its lots begin."""
    return text_id(issuer[:ISSUER_BYTES]) + "-"


def lot_id(issuer: bytes, boot: int, counter: int) -> str:
    """Build a lot's name, of at most 64 characters, from its issuer, the boot and a counter.

    A name never repeats. Bidders ignore an invitation whose name does not belong to its sender, so
    no peer can occupy another issuer's names.
    """
    return f"{lot_prefix(issuer)}{boot}-{counter}"


def lot_boot(lot: str, issuer: bytes) -> int | None:
    """Return the boot in which `issuer` opened the lot, or None if the name is not its own."""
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
