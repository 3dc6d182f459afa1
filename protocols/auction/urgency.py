"""Gives a bidder's slots to the issuers with the most urgent work.

An issuer states the highest priority in its queue when it invites, and when it renews a lease. If
an issuer finds no free slot, the bidder recalls slots from lower priorities, and withholds free
slots from them. So that the lower priorities do not starve, they have a *turn* now and then, which
amounts to about one part in `AGEING` of the slots' time. `waiting.py` shares slots between issuers
of equal priority.

Bidders believe the priority that an issuer states. Every busy bidder recalls slots for an urgent
issuer, although the issuer may need only one slot. Once its lot is filled, the issuer sends the
others a `Release`, and the lower priorities can buy those slots again at once.

Tasks without a slot (`to=` and `least_loaded`) cannot be recalled. The bidder offers their places
to higher priorities, and such a place may alternate between the two.
"""

from protocols.auction import messages
from protocols.auction.parameters import CLAIM_NS, TENURE_NS, WAITED_NS, WAITING_LIMIT
from protocols.auction.supply import Grant, Grants, Holder, HostedSkill
from protocols.machine import MICROSECOND_NS, NEVER, Instant
from protocols.outbox import Outbox
from protocols.signals import AGEING


class Need:
    """One waiting issuer's need for slots: how many, at which priority, and until when.

    `since` is when a higher priority began to outrank the issuer.
    """

    __slots__ = ("lot", "priority", "sellers", "since", "slots", "until")

    def __init__(self, since: Instant) -> None:
        self.since = since
        self.lot = ""
        """The last lot in which the issuer asked for the slots."""
        self.priority = self.slots = self.until = 0
        self.sellers: messages.Sellers | None = None
        """The only sellers whose slots the issuer takes, if it has a shortlist."""

    def room_in(self, hosted: HostedSkill) -> int:
        """Return how many of the free slots the issuer could be offered."""
        if self.sellers is None:
            return hosted.free
        seller = hosted.first_with_room(self.sellers, hosted.free)
        return 0 if seller is None else seller.slots


class Contest:
    """The issuers that wait for the slots of one hosted skill.

    Attributes:
        needs: Each issuer's need, the longest wait first.
        turn_of: The low-priority issuer whose turn has come, until it is offered slots.
        spared, turn_at: The issuer that had the last turn, and when that began.
    """

    __slots__ = ("needs", "spared", "turn_at", "turn_of")

    def __init__(self) -> None:
        self.needs: dict[Holder, Need] = {}
        self.turn_of: Holder | None = None
        self.spared: Holder | None = None
        self.turn_at = 0

    def drop(self, issuer: Holder) -> None:
        """Remove an issuer's need, and cancel its turn if it has one."""
        self.needs.pop(issuer, None)
        if self.turn_of == issuer:
            self.turn_of = None


class Urgency:
    """Recalls and withholds a bidder's slots for high priorities, and gives low ones turns.

    Attributes:
        due: When `wake` must next be called.
    """

    def __init__(self, grants: Grants, outbox: Outbox) -> None:
        self._grants = grants
        self._outbox = outbox
        self._contests: dict[HostedSkill, Contest] = {}
        self.due = NEVER

    def _contest(self, hosted: HostedSkill, now: Instant) -> Contest:
        """Return the contest for a hosted skill, after dropping the needs that have expired."""
        contest = self._contests.get(hosted) or self._contests.setdefault(hosted, Contest())
        for issuer in [issuer for issuer, need in contest.needs.items() if need.until <= now]:
            contest.drop(issuer)
        return contest

    def _grants_of(
        self, hosted: HostedSkill, sellers: messages.Sellers | None = None
    ) -> list[Grant]:
        grants = [grant for grant in self._grants if grant.hosted is hosted]
        names = {None, *dict(sellers or ())}
        return grants if sellers is None else [each for each in grants if each.seller in names]

    def outranks_any(self, hosted: HostedSkill, priority: int, now: Instant) -> bool:
        """Return whether an issuer below `priority` holds or waits for slots of this skill."""
        needs = self._contest(hosted, now).needs.values()
        return any(need.priority < priority for need in needs) or any(
            grant.priority < priority for grant in self._grants_of(hosted)
        )

    def lacks(
        self, hosted: HostedSkill, issuer: Holder, invite: messages.Invite, slots: int, now: Instant
    ) -> None:
        """Record that an issuer lacks `slots` slots, and recall slots for it if it is entitled."""
        contest = self._contest(hosted, now)
        if slots <= 0:
            contest.drop(issuer)
        elif issuer in contest.needs or len(contest.needs) < WAITING_LIMIT:
            need = contest.needs.setdefault(issuer, Need(now))
            need.lot, need.priority, need.sellers = invite.lot, invite.priority, invite.sellers
            need.slots, need.until = slots, now + WAITED_NS
            self.recall(hosted, now)
            self._give_turn(hosted, contest, issuer, now)

    def recall(self, hosted: HostedSkill, now: Instant) -> None:
        """Recall slots from lower-priority holders for the waiting issuers of highest priority."""
        contest = self._contest(hosted, now)
        rivals: dict[messages.Sellers | None, dict[Holder, Need]] = {}
        for issuer, need in contest.needs.items():
            rivals.setdefault(need.sellers, {})[issuer] = need
        for needs in rivals.values():
            self._recall_for_highest(hosted, contest, needs, now)

    def _recall_for_highest(
        self, hosted: HostedSkill, contest: Contest, needs: dict[Holder, Need], now: Instant
    ) -> None:
        top = max(needs.values(), key=lambda need: need.priority)
        priority = top.priority
        urgent = {who: need for who, need in needs.items() if need.priority == priority}
        lower = [
            grant
            for grant in self._grants_of(hosted, top.sellers)
            if grant.priority < priority and grant.holder not in urgent
        ]
        # A turn lasts for `TENURE_NS` or one task, and a recall lets the running task end.
        spared_until = contest.turn_at + TENURE_NS - hosted.mean_us * MICROSECOND_NS
        if contest.spared is not None and now < spared_until:
            lower = [grant for grant in lower if grant.holder != contest.spared]
            self.due = min(self.due, spared_until)
        count = sum(need.slots for need in urgent.values()) - top.room_in(hosted)
        self._recall_from(lower, count, priority, now)

    def _give_turn(
        self, hosted: HostedSkill, contest: Contest, issuer: Holder, now: Instant
    ) -> None:
        """Give an issuer a turn if higher priorities have shut it out for long enough."""
        need, size = contest.needs[issuer], _turn_slots(hosted)
        grants = self._grants_of(hosted, need.sellers)
        higher = [grant for grant in grants if grant.priority > need.priority]
        ranked: list[Grant | Need] = [*higher, *contest.needs.values()]
        top = max(each.priority for each in ranked)
        if top == need.priority:
            need.since = now
        lacking = size - sum(grant.slots for grant in grants if grant.priority <= need.priority)
        period_ns = AGEING * max(TENURE_NS, hosted.mean_us * MICROSECOND_NS) * size // hosted.slots
        if lacking <= 0 or now - max(need.since, contest.turn_at) < period_ns:
            return
        # Of the outranked issuers that hold no slot here, the one that has waited longest comes
        # first.
        holders = {grant.holder for grant in self._grants_of(hosted)} - {issuer}
        outranked = (who for who, each in contest.needs.items() if each.priority < top)
        if issuer == next((who for who in outranked if who not in holders), None):
            contest.turn_of = issuer
            count = min(lacking, need.slots) - need.room_in(hosted)
            self._recall_from(higher, count, need.priority, now, is_turn=True)

    def _recall_from(
        self, grants: list[Grant], count: int, priority: int, now: Instant, is_turn: bool = False
    ) -> None:
        """Send recalls until `count` slots of these grants are recalled, counting earlier recalls.

        A recall that is not honoured within `TENURE_NS` stops counting, so other slots are
        recalled.
        """
        for grant in grants:
            if now >= grant.recalled_at + TENURE_NS:
                grant.recalled = 0
            count -= grant.recalled
        # The more slots a grant has, the sooner one of its tasks ends.
        grants.sort(key=lambda grant: (grant.recalled_at, grant.priority, -grant.slots))
        for grant in grants:
            more = min(count, grant.slots - grant.recalled)
            if more > 0:
                count -= more
                grant.recalled, grant.recalled_at = grant.recalled + more, now
                recall = messages.Recall(
                    grant.lot, grant.recalled, 0, priority=priority, is_turn=is_turn
                )
                self._outbox.send(grant.issuer, recall)

    def kept_from(self, hosted: HostedSkill, issuer: Holder, priority: int, now: Instant) -> int:
        """Return how many free slots are withheld from `issuer` for higher priorities or turns."""
        contest = self._contest(hosted, now)
        kept, size = 0, _turn_slots(hosted)
        for who, need in contest.needs.items():
            if who != issuer and (need.priority > priority or who == contest.turn_of):
                if room := need.room_in(hosted):
                    # A count cannot keep one seller's slots, so those of the others wait too.
                    kept += max(0, hosted.free - room)
                    kept += need.slots if need.priority > priority else min(need.slots, size)
                if need.until <= now + CLAIM_NS:
                    self.due = min(self.due, need.until)
        return min(kept, max(0, hosted.free - size)) if issuer == contest.turn_of else kept

    def has_turn(self, hosted: HostedSkill, issuer: Holder, now: Instant) -> bool:
        """Return whether it is this low-priority issuer's turn, which puts it before all others."""
        return self._contest(hosted, now).turn_of == issuer

    def told(self, hosted: HostedSkill, issuer: Holder, now: Instant) -> None:
        """Let an issuer's need expire within `CLAIM_NS`, because it was just sent a `Vacancy`."""
        needs = self._contest(hosted, now).needs
        if (need := needs.get(issuer)) is not None:
            need.until = min(need.until, now + CLAIM_NS)
            if any(other.priority != need.priority for other in needs.values()):
                self.due = min(self.due, need.until)

    def served(self, hosted: HostedSkill, issuer: Holder, now: Instant) -> None:
        """Remove the need of an issuer that was offered slots, and start its turn if it is due."""
        contest = self._contest(hosted, now)
        if contest.turn_of == issuer:
            contest.spared, contest.turn_at = issuer, now
        contest.drop(issuer)

    def filled(self, peer: bytes, lot: str) -> None:
        """Remove the need that `peer` stated in `lot`, as other bidders have filled the lot."""
        for contest in self._contests.values():
            for issuer, need in tuple(contest.needs.items()):
                if need.lot == lot and issuer[0] == peer:
                    contest.drop(issuer)

    def forget(self, peer: bytes) -> None:
        """Remove all needs of a peer that is down or has restarted."""
        for contest in self._contests.values():
            for issuer in [issuer for issuer in contest.needs if issuer[0] == peer]:
                contest.drop(issuer)

    def withdrawn(self, hosted: HostedSkill) -> None:
        """Drop the contest for a skill that this peer no longer hosts."""
        self._contests.pop(hosted, None)

    def wake(self, now: Instant) -> None:
        """Expire the needs and turns whose time is over, and recall slots again where needed."""
        if self.due <= now:
            self.due = NEVER
            for hosted in self._contests:
                self.recall(hosted, now)


def _turn_slots(hosted: HostedSkill) -> int:
    return max(1, hosted.slots // AGEING)
