"""The auction's tunable parameters, and its fixed limits and timeouts."""

import msgspec

from protocols.auction.messages import BIDDERS_PER_LOT_LIMIT, UNITS_PER_BID_LIMIT
from protocols.errors import ConfigurationError
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.wire import MESSAGE_LIMIT

BIDS_PER_ISSUER_LIMIT = 16
"""The most open bids for one issuer's lots. Beyond that, a bidder declines as `too-many-lots`."""
BIDS_LIMIT = 256
"""The most open bids of one bidder, for all issuers together."""
REMEMBERED_BIDS_LIMIT = 1024
"""The most open and settled bids that a bidder remembers. It forgets the oldest settled first."""
SEEN_UNITS_LIMIT = 1024
"""The most units of other bidders' reveals that one bid remembers until its award."""
GRANTS_LIMIT = 4096
"""The most lots for which a bidder provides slots at one time."""
WAITING_LIMIT = 512
"""The most issuers that a bidder has declined as `busy`, and will notify of a vacancy."""
VACANCIES_PER_STEP = 8
CLAIM_NS = 100 * MILLISECOND_NS
"""How long a bidder keeps recalled slots for the issuer for which it recalled them."""
AVOID_NS = SECOND_NS
"""How long an issuer does not invite the peers in `SlotsWanted.avoid`, if it has others."""
WAITED_NS = 3 * SECOND_NS
"""A declined issuer that does not ask again within this time no longer counts as waiting."""
TENURE_NS = 250 * MILLISECOND_NS
"""How long a bidder declines an issuer before other issuers, or slotless tasks, must make room."""
USED_WITHIN_NS = 50 * MILLISECOND_NS
"""Slots that were granted within this time count as in use, although nothing runs in them yet."""
IDLE_AGAIN_NS = 100 * MILLISECOND_NS
"""How often a bidder recalls idle slots from their holders while other issuers wait."""
IDLE_RECALLS_LIMIT = 64
"""The most grants whose idle slots one invitation recalls."""
DEMANDS_LIMIT = 1024
"""The most demands for which an issuer seeks slots at one time."""
LOTS_LIMIT = 1024
"""The most lots of one issuer that are open, or awarded and not yet settled."""
CANDIDATES_LIMIT = 4096
BARRED_LIMIT = 4096
"""The most bars on inviting a peer for a skill. Further bars are ignored."""
PRICES_LIMIT = 1024
"""The most skills for which this peer's agents state a price."""
WATCHERS_LIMIT = 4096
"""The most pairs of issuer and skill that are notified of changed prices. The others must ask."""
HISTORY_LIMIT = 1024
"""The most reports of awarded lots that are kept. They survive a restart."""
FAILED_HISTORY_LIMIT = 64
"""The most reports of failed lots that are kept, in memory only."""
REPUTATIONS_LIMIT = 4096

WINDOW_MOST_NS = 1500 * MILLISECOND_NS
"""The longest window that a bidder honours. A distant candidate needs its round trip."""
LEASE_LEAST_NS = 100 * MILLISECOND_NS
LEASE_MOST_NS = 60 * SECOND_NS
"""The shortest and longest lease that a bidder honours."""
RESERVATION_SLACK_NS = 250 * MILLISECOND_NS
"""How long a bid waits for its award after the commit and reveal windows."""
AFTERLIFE_NS = SECOND_NS
"""The least time for which a bidder remembers a settled bid."""
FORGOTTEN_EVERY_NS = 5 * SECOND_NS
"""Settled bids are forgotten together at this interval, so that each does not wake the peer."""
ESTIMATE_UNKNOWN_US = 1_000
"""The assumed duration of a task for which there is no estimate and no measurement."""

UNIT_BYTES_MOST = 24
LINE_BYTES_MOST = 160
"""The largest encoded sizes of a schedule's unit, and of the rest of a bidder's award entry."""


class AuctionParameters(msgspec.Struct, frozen=True, kw_only=True):
    """The sizes, windows, lease and retry pauses of an issuer's lots."""

    candidates: int = 8
    """The most peers that are invited to one lot."""
    units_per_lot: int = UNITS_PER_BID_LIMIT
    window_ns: int = 50 * MILLISECOND_NS
    reveal_window_ns: int = 50 * MILLISECOND_NS
    """The longest wait for reveals, as `window_ns` is the longest wait for commitments."""
    lease_ns: int = 3 * SECOND_NS
    """The length of a lease on slots. The issuer renews it after a third of that time."""
    retry_first_ns: int = 20 * MILLISECOND_NS
    retry_most_ns: int = SECOND_NS
    """The longest pause after a lot that won too few slots. It doubles from `retry_first_ns`."""
    link_us: int = 500
    """The assumed round trip to another peer, which is added to that peer's bids."""
    request_us: int = 1_000
    """The assumed extra time of a workflow step that runs at another peer than its leader.

    It covers the round trip, and both peers' processor time for two messages.
    """
    pair_us: int = 4_000
    """For tasks no longer than this, a lot for one slot invites only one other bidder (a pair)."""
    vacancy_pause_ns: int = 5 * MILLISECOND_NS
    """The least pause between a lot that won too few slots and the next, after a `Vacancy`."""
    award_retry_ns: int = 250 * MILLISECOND_NS

    def __post_init__(self) -> None:
        """Validate the parameters.

        Raises:
            ConfigurationError: a number is out of its range, and the message says which.
        """
        for name in self.__struct_fields__:
            if getattr(self, name) <= 0:
                raise ConfigurationError(f"auction.{name} must be above zero")
        if self.candidates > BIDDERS_PER_LOT_LIMIT:
            raise ConfigurationError(f"auction.candidates is above {BIDDERS_PER_LOT_LIMIT}")
        if self.units_per_lot > UNITS_PER_BID_LIMIT:
            raise ConfigurationError(f"auction.units_per_lot is above {UNITS_PER_BID_LIMIT}")
        if max(self.window_ns, self.reveal_window_ns) > WINDOW_MOST_NS:
            raise ConfigurationError(
                "auction.window_ns and auction.reveal_window_ns must be at most 1.5 s, because "
                "bidders do not wait longer"
            )
        if not LEASE_LEAST_NS <= self.lease_ns <= LEASE_MOST_NS:
            raise ConfigurationError("auction.lease_ns is outside 0.1 to 60 s")
        line = LINE_BYTES_MOST + self.units_per_lot * UNIT_BYTES_MOST
        if self.candidates * line > MESSAGE_LIMIT:
            raise ConfigurationError(
                "auction.candidates × auction.units_per_lot is too large, so an award could "
                "exceed the message limit; lower one of them"
            )
