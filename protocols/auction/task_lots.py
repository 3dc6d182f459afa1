"""Lots for single tasks, in which the bids are quotes. See docs/design/market.md#quotes.

They are committed and revealed like lots for slots. But a quote reserves nothing, so such a lot
ends with its reveals, and the attempt that the leader then sends is its award.

A lot takes these steps:

1. The leader invites a healthy host of every distinct agent, by name and labels, and further hosts
   up to 16. It sends each only the inputs that its handlers name. If an agent's invited hosts are
   silent, or nobody bids, it invites the next ones.
2. A peer asks each agent that has a handler, and one of each group of identical remote workers. It
   seals all answers in one commitment.
3. Bidding closes when all have answered or are down, or about a second after the longest handler's
   timeout, within 61 s.

Each bidder's book has only its own commitment, so a lot's traffic is linear in its hosts. A queue
has up to 32 lots open, and fewer if one host would have to run more than 512 handlers for them.

A peer remembers its recent answers, so a later lot for the task calls only the handlers that have
not answered.

Invariants:
    task-lots-end: every lot for a task, and every sealed quote, has a timer.
"""

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from mesh.definitions.limits import QUOTE_TIMEOUT_LIMIT_MS
from protocols.auction import messages
from protocols.auction.clearing import NONCE_BYTES, commitment
from protocols.auction.messages import NO_SKILL, TOO_MANY
from protocols.auction.sealed_bids import COMMITTING, REVEALING, SealedBids
from protocols.auction.supply import Supply
from protocols.auction.timers import Timers
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.quotes import (
    BYTE_NS,
    Quote,
    QuotesAsked,
    QuotesMade,
    QuotesOpened,
    QuotesWanted,
    agent_of,
)
from protocols.signals import Group

TRAVEL_NS = SECOND_NS
"""The time that each phase allows for its messages, in addition to that for the quote handlers."""
REPEAT_NS = 300 * MILLISECOND_NS
"""The first pause before a silent peer gets the invitation or the book again. It doubles."""
REPEATED_BYTES = 16 * 1024
"""An invitation with more inputs than this is sent only once."""
SEALED_LIMIT, SEALED_PER_ISSUER_LIMIT = 8192, 2048
"""The most lots in which a peer has yet to reveal its quotes."""
REVEALED_LIMIT = 256
"""How many reveals are kept, in case one was lost."""


class TaskLot(SealedBids[tuple[Quote, ...]]):
    """The issuer's state of a lot for one task, until its quotes are revealed."""

    def __init__(self, name: str, wanted: QuotesWanted) -> None:
        super().__init__()
        self.id = name
        self.wanted = wanted
        self.invited = frozenset(peer for peer, _ in wanted.requests)
        self.ends_at = self.pause_ns = 0

    def answer_of(self, peer: bytes) -> tuple[Quote, ...] | str:
        """Return a peer's revealed quotes, or a sentence that says why there are none."""
        if peer in self.declines:
            return self.declines[peer] or "it declined"
        if peer in self.commitments:
            return self.opened.get(peer) or "it did not reveal the quotes that it had sealed"
        return "its peer did not answer in time"


class TaskIssuer:
    """Runs the lots in which this peer collects quotes for tasks.

    The leader limits their number.
    """

    def __init__(self, me: bytes, boot: int, outbox: Outbox) -> None:
        self._me = me
        self._boot = boot
        self._outbox = outbox
        self.lots: dict[str, TaskLot] = {}
        self.timers: Timers[str] = Timers()

    def open(self, wanted: QuotesWanted, now: Now) -> None:
        """Open a lot for one task, and invite the peers that the task's leader has chosen."""
        name = messages.lot_id(self._me, self._boot, wanted.number) + messages.TASK_LOT
        sending_ns = BYTE_NS * sum([len(request.inputs) for _, request in wanted.requests])
        window_ms = min(wanted.timeout_ms + sending_ns // MILLISECOND_NS, QUOTE_TIMEOUT_LIMIT_MS)
        lot = self.lots[name] = TaskLot(name, replace(wanted, timeout_ms=window_ms))
        self._begin_phase(lot, window_ms * MILLISECOND_NS, now.monotonic_ns)

    def receive(self, link: bytes, message: messages.ToTaskIssuer, now: Now) -> None:
        """Record a bidder's commitment, decline or reveal, and advance its lot if that is open."""
        if (lot := self.lots.get(message.lot)) is None:
            return
        if isinstance(message, messages.RevealQuotes):
            if not lot.awaits_reveal(link):
                return
            if commitment(lot.id, link, message.nonce, message.quotes) == lot.commitments[link]:
                lot.opened[link] = message.quotes
            else:
                lot.mismatched[link] = None
                self._outbox.blame(link, "reveal does not match its commitment")
        elif lot.awaits_answer(link):
            if isinstance(message, messages.Commit):
                lot.commitments[link] = message.commitment
            else:
                lot.declines[link] = f"its peer declined ({message.reason})"
        self._advance(lot, now.monotonic_ns)

    def gone(self, peer: bytes, now: Now) -> None:
        """Stop waiting for a peer whose process has ended."""
        for lot in [lot for lot in self.lots.values() if lot.is_invited(peer)]:
            lot.declines[peer] = "its peer went down"
            if lot.phase is COMMITTING:
                lot.commitments.pop(peer, None)
            elif lot.awaits_reveal(peer):
                lot.mismatched[peer] = None
            self._advance(lot, now.monotonic_ns)

    def wake(self, now: Now) -> None:
        """Resend unanswered invitations and books, and end the phases whose time is up."""
        mono = now.monotonic_ns
        for name in self.timers.due(mono):
            lot = self.lots[name]
            if mono < lot.ends_at:
                self._ask(lot, mono)
            else:
                self._advance(lot, mono, is_over=True)

    def _begin_phase(self, lot: TaskLot, duration_ns: int, now: Instant) -> None:
        lot.ends_at, lot.pause_ns = now + duration_ns + TRAVEL_NS, REPEAT_NS
        self._ask(lot, now)

    def _ask(self, lot: TaskLot, now: Instant) -> None:
        """Send the invitation or the book to each peer that has yet to answer, and set a retry."""
        is_first = lot.pause_ns == REPEAT_NS
        for peer, request in lot.wanted.requests:
            if lot.awaits_reveal(peer):
                # Bidders recompute no award, so each needs only its own line, however many bid.
                line = messages.Sealed(peer, lot.commitments[peer])
                self._outbox.send(peer, messages.Book(lot.id, (line,)))
            elif lot.awaits_answer(peer) and (is_first or len(request.inputs) <= REPEATED_BYTES):
                invite = messages.InviteQuotes(lot.id, lot.wanted.timeout_ms, request)
                self._outbox.send(peer, invite)
        self.timers.put(lot.id, min(lot.ends_at, now + lot.pause_ns))
        lot.pause_ns *= 2

    def _advance(self, lot: TaskLot, now: Instant, is_over: bool = False) -> None:
        """Close the book, or report the quotes, once all have answered or the phase `is_over`."""
        if lot.phase is COMMITTING and (is_over or lot.all_answered()):
            lot.close_book()
            self._begin_phase(lot, TRAVEL_NS // 2, now)  # A round trip may take all of that.
            is_over = False
        if lot.phase is REVEALING and (is_over or lot.all_revealed()):
            del self.lots[lot.id]
            self.timers.drop(lot.id)
            answers = tuple([(peer, lot.answer_of(peer)) for peer, _ in lot.wanted.requests])
            self._outbox.emit(QuotesOpened(lot.wanted.number, lot.id, answers))

    def check(self) -> None:
        """Check the invariant in the module docstring."""
        assert len(self.lots) == len(self.timers), "task-lots-end: a lot without a timer"


@dataclass(slots=True)
class _Sealed:
    """This bidder's quotes in one lot. `reveal` is None until its agents have answered."""

    issuer: bytes
    skill: tuple[str, str]
    reveal: messages.RevealQuotes | None = None
    commitment: bytes = b""


class TaskBidder:
    """Seals and reveals the quotes of this peer's agents."""

    def __init__(
        self, me: bytes, entropy: Callable[[int], bytes], supply: Supply, outbox: Outbox
    ) -> None:
        self._me = me
        self._entropy = entropy
        self._supply = supply
        self._outbox = outbox
        self._by_issuer: dict[bytes, int] = {}
        self._revealed: dict[str, _Sealed] = {}
        self.sealed: dict[str, _Sealed] = {}
        self.timers: Timers[str] = Timers()

    def on_invite(self, link: bytes, message: messages.InviteQuotes, now: Now) -> None:
        """Ask this peer's agents for quotes. For a repeated invitation, resend the commitment."""
        lot, request, count = message.lot, message.request, self._by_issuer.get(link, 0)
        if messages.lot_boot(lot.removesuffix(messages.TASK_LOT), link) is None:
            return
        if (known := self.sealed.get(lot)) is not None:
            if known.commitment:
                self._outbox.send(link, messages.Commit(lot, known.commitment))
        elif len(self.sealed) >= SEALED_LIMIT or count >= SEALED_PER_ISSUER_LIMIT:
            self._outbox.send(link, messages.Decline(lot, TOO_MANY))
        elif lot not in self._revealed:
            self.sealed[lot] = _Sealed(link, (request.skill, request.version))
            self._by_issuer[link] = count + 1
            window_ns = min(message.timeout_ms, QUOTE_TIMEOUT_LIMIT_MS) * MILLISECOND_NS
            self.timers.put(lot, now.monotonic_ns + window_ns + 3 * TRAVEL_NS)
            self._outbox.emit(QuotesAsked(lot, link, request))

    def seal(self, made: QuotesMade) -> None:
        """Send the issuer a commitment to the agents' quotes.

        An abstention is sealed like a bid.
        """
        sealed = self.sealed.get(made.lot)
        if sealed is None or sealed.commitment:
            return
        if not made.quotes:
            self._outbox.send(sealed.issuer, messages.Decline(made.lot, NO_SKILL))
            self._drop(made.lot)
            return
        quotes = tuple([self._priced(sealed, group, quote) for group, quote in made.quotes])
        sealed.reveal = messages.RevealQuotes(made.lot, self._entropy(NONCE_BYTES), quotes)
        sealed.commitment = commitment(made.lot, self._me, sealed.reveal.nonce, quotes)
        self._outbox.send(sealed.issuer, messages.Commit(made.lot, sealed.commitment))

    def _priced(self, sealed: _Sealed, group: Group, quote: Quote) -> Quote:
        """Fill in the quote of a group that has no quote handler with its workers' worst price.

        Any of those workers may get the task, unless the quote names the agent of some of them.
        """
        hosted = None if agent_of(group) else self._supply.exact(*sealed.skill, group)
        if hosted is None:
            return quote
        sellers = hosted.sellers if quote.agent else ()
        own = [it for it in sellers if f"{it.title} on ".startswith(f"{quote.agent} on ")]
        prices = own or hosted.prices or (hosted.price,)
        return replace(
            quote,
            duration_us=max(each.duration_us for each in prices),
            cost=max(each.cost for each in prices),
            confidence=min(each.confidence for each in prices),
            is_unknown=any(each.is_unknown for each in prices),
            usd=max(each.usd for each in prices),
            category=prices[0].category,
        )

    def on_book(self, link: bytes, message: messages.Book) -> None:
        """Reveal this bidder's quotes to the issuer, if the book has their commitment."""
        sealed = self.sealed.get(message.lot) or self._revealed.get(message.lot)
        if sealed is None or sealed.issuer != link or sealed.reveal is None:
            return
        if messages.Sealed(self._me, sealed.commitment) in message.sealed:
            self._outbox.send(link, sealed.reveal)
        if message.lot in self.sealed:
            self._revealed[message.lot] = self._drop(message.lot)
            if len(self._revealed) > REVEALED_LIMIT:
                del self._revealed[next(iter(self._revealed))]

    def gone(self, issuer: bytes) -> None:
        """Forget the reveals for an issuer whose process has ended."""
        self._revealed = {lot: it for lot, it in self._revealed.items() if it.issuer != issuer}

    def wake(self, now: Now) -> None:
        """Drop the sealed quotes of the lots whose books have not arrived in time."""
        for lot in self.timers.due(now.monotonic_ns):
            self._drop(lot)

    def _drop(self, lot: str) -> _Sealed:
        sealed = self.sealed.pop(lot)
        self.timers.drop(lot)
        if left := self._by_issuer.pop(sealed.issuer) - 1:
            self._by_issuer[sealed.issuer] = left
        return sealed

    def check(self) -> None:
        """Check the invariant in the module docstring."""
        count = sum(self._by_issuer.values())
        assert len(self.sealed) == len(self.timers) == count, "task-lots-end: sealed quotes"
