"""A busy bidder's waiting list: it announces vacancies to issuers, and recalls slots for them.

If an issuer has been declined as busy for `TENURE_NS` and still asks, the bidder sends a `Recall`
to the issuer that holds most of its slots. The slots that become free are kept for the waiting
issuer for a moment. Idle slots are recalled at once. This shares slots between issuers of equal
priority; `urgency.py` decides between different priorities.

The bidder recalls half of the difference between the two issuers, and gets those slots back as
their tasks end. An issuer gives up its last slot only to one that has none.

Issuers of equal priority thus get equal parts, however many callers each has. One issuer's demands
for different labels or bands count as different issuers.
"""

from protocols.auction import messages
from protocols.auction.parameters import (
    CLAIM_NS,
    IDLE_AGAIN_NS,
    IDLE_RECALLS_LIMIT,
    TENURE_NS,
    USED_WITHIN_NS,
    VACANCIES_PER_STEP,
    WAITED_NS,
    WAITING_LIMIT,
)
from protocols.auction.supply import Grant, Grants, Holder, HostedSkill, Supply
from protocols.auction.urgency import Urgency
from protocols.machine import NEVER, Instant
from protocols.outbox import Outbox

Ask = tuple[Holder, str, str]
"""An issuer with the labels that it requires, and the skill and version of its lot."""


class Claim:
    """A waiting issuer's first claim on the slots that were recalled for it, until `until`.

    `asked` is the holder from which they were recalled.
    """

    __slots__ = ("again_at", "asked", "held", "issuer", "priority", "slots", "until")

    def __init__(
        self, issuer: Holder, asked: Holder, slots: int, invite: messages.Invite, now: Instant
    ) -> None:
        self.issuer = issuer
        self.asked = asked
        self.held = invite.held
        self.priority = invite.priority
        self.slots = slots
        self.until = now + WAITED_NS
        self.again_at = now + TENURE_NS

    def delays(self, invite: messages.Invite, now: Instant) -> bool:
        """Return whether this claim is so recent that another recall for the skill must wait.

        An issuer that has tasks and no slot need not wait for the claim of one that holds slots.
        """
        return now < self.again_at and not (self.held and invite.urgent and not invite.held)


class Waiting:
    """The issuers that this bidder has declined as busy, and the slots recalled for them.

    Each hosted skill has at most one `Claim`.
    """

    def __init__(self, supply: Supply, grants: Grants, outbox: Outbox) -> None:
        self._supply = supply
        self._grants = grants
        self._outbox = outbox
        self.urgency = Urgency(grants, outbox)
        self._unnotified: dict[Ask, int] = {}
        """The waiting issuers that have not been sent a `Vacancy` yet, with their priorities."""
        self._spans: dict[Ask, tuple[Instant, Instant]] = {}
        """When each issuer was first and last declined, since it was last offered slots."""
        self._sellers: dict[Ask, messages.Sellers] = {}
        """The only sellers that each issuer waits for, if it has a shortlist."""
        self._claims: dict[HostedSkill, Claim] = {}
        self._idle_check_at = NEVER
        """When to check for idle slots again."""

    def waited(self, ask: Ask, now: Instant) -> int:
        """Return how many nanoseconds an issuer has waited, or 0 if it has stopped asking."""
        first, last = self._spans.get(ask, (now, now))
        return now - first if now - last <= WAITED_NS else 0

    def kept_from(self, hosted: HostedSkill, issuer: Holder, priority: int, now: Instant) -> int:
        """Return how many free slots are withheld from `issuer` for other waiting issuers."""
        claim = self._claims.get(hosted)
        kept = self.urgency.kept_from(hosted, issuer, priority, now)
        if claim is None or claim.issuer == issuer or now >= claim.until:
            return kept
        comes_first = priority > claim.priority or self.urgency.has_turn(hosted, issuer, now)
        return kept if comes_first else max(kept, claim.slots)

    def turned_away(
        self, groups: list[HostedSkill], ask: Ask, invite: messages.Invite, now: Instant
    ) -> None:
        """Record that an issuer was declined as busy, and recall slots for it if it is due any."""
        self._add(ask, invite, now)
        urgent = min(invite.urgent, invite.units)
        for hosted in groups:
            self.urgency.lacks(hosted, ask[0], invite, urgent, now)
            if (claim := self._claims.get(hosted)) is not None and claim.issuer == ask[0]:
                # With an outdated priority, it would keep slots from those that now outrank it.
                claim.priority = invite.priority
        if self.waited(ask, now) >= TENURE_NS or self._is_shut_out(groups, invite, now):
            self._recall(groups, ask[0], invite, now)
        self._recall_shortlisted(groups, ask[0], invite, invite.units)
        for hosted in groups:
            self.recall_idle(hosted, now)

    def _is_shut_out(
        self, groups: list[HostedSkill], invite: messages.Invite, now: Instant
    ) -> bool:
        """Return whether an issuer has tasks but no slot, while a grant here is `TENURE_NS` old."""
        if invite.held or not invite.urgent:
            return False
        return any(
            each.hosted in groups and now >= each.given_at + TENURE_NS for each in self._grants
        )

    def wants_more(
        self,
        groups: list[HostedSkill],
        ask: Ask,
        invite: messages.Invite,
        offered: int,
        now: Instant,
    ) -> None:
        """Keep an issuer waiting for a `Vacancy`, as it was offered fewer slots than it wants."""
        self._add(ask, invite, now)
        self._recall_shortlisted(groups, ask[0], invite, invite.units - offered)

    def _recall_shortlisted(
        self, groups: list[HostedSkill], issuer: Holder, invite: messages.Invite, lacking: int
    ) -> None:
        """Recall idle slots at once for an issuer that would otherwise buy worse ones."""
        if invite.sellers is not None:
            others = [it for it in self._usable_grants(groups, invite) if it.holder != issuer]
            for grant in others[-IDLE_RECALLS_LIMIT:]:
                recall = messages.Recall(grant.lot, min(grant.slots, lacking), 0, if_idle=True)
                self._outbox.send(grant.issuer, recall)

    def _usable_grants(self, groups: list[HostedSkill], invite: messages.Invite) -> list[Grant]:
        """Return the grants whose slots an issuer would take."""
        grants = [grant for grant in self._grants if grant.hosted in groups]
        if invite.sellers is None:
            return grants
        names = dict(invite.sellers)
        return [grant for grant in grants if grant.seller is None or grant.seller in names]

    def _add(self, ask: Ask, invite: messages.Invite, now: Instant) -> None:
        """Add an issuer to the waiting list, and evict the longest wait if the list is full."""
        first = now - self.waited(ask, now)
        if ask not in self._spans and len(self._spans) >= WAITING_LIMIT:
            self._forget_ask(next(iter(self._spans)))
        self._unnotified[ask] = invite.priority
        self._sellers.pop(ask, None)
        if invite.sellers is not None:
            self._sellers[ask] = invite.sellers
        self._spans[ask] = (first, now)

    def _recall(
        self, groups: list[HostedSkill], issuer: Holder, invite: messages.Invite, now: Instant
    ) -> None:
        """Recall slots for `issuer` from the holder of equal priority that has most of them.

        The recall is for half of the difference between the two.
        """
        if any(self._claims[each].delays(invite, now) for each in groups if each in self._claims):
            return
        held = {issuer: 0}
        grants = self._usable_grants(groups, invite)
        grants = [g for g in grants if g.priority == invite.priority or g.holder == issuer]
        for grant in grants:
            held[grant.holder] = held.get(grant.holder, 0) + grant.slots
        # Among equal holders, a different one is asked each time, because the last may have had
        # none to spare.
        asked = {self._claims[each].asked for each in groups if each in self._claims}
        most = max(held, key=lambda holder: (held[holder], holder == issuer, holder not in asked))
        surplus = held[most] - held[issuer]
        if surplus <= 0:
            return
        count = min(invite.units, max(1, surplus // 2))
        hosted = next(grant.hosted for grant in grants if grant.holder == most)
        self._claims[hosted] = Claim(issuer, most, count, invite, now)
        for grant in reversed(grants):
            if grant.hosted is hosted and grant.holder == most and count > 0:
                slots = min(count, grant.slots)
                count -= slots
                recall = messages.Recall(grant.lot, slots, invite.held, priority=invite.priority)
                self._outbox.send(grant.issuer, recall)

    def recall_idle(self, hosted: HostedSkill, now: Instant) -> None:
        """Ask the holders of a skill's slots to return idle ones, if other issuers are waiting.

        Slots that were only just granted are not recalled, because they are about to be used. Only
        the holder knows which slots are idle. The bidder's empty queue is a hint, and may be
        outdated.
        """
        if not self._unnotified or hosted.queued or not hosted.granted:
            return
        for grant in self._grants:
            if grant.hosted is not hosted or not self._others_wait(hosted, grant.holder):
                continue
            due = grant.given_at + USED_WITHIN_NS
            if grant.asked_at:
                due = max(due, grant.asked_at + IDLE_AGAIN_NS)
            if now < due:
                self._idle_check_at = min(self._idle_check_at, due)
            else:
                grant.asked_at = now
                self._idle_check_at = min(self._idle_check_at, now + IDLE_AGAIN_NS)
                recall = messages.Recall(grant.lot, grant.slots, 0, if_idle=True)
                self._outbox.send(grant.issuer, recall)

    def _others_wait(self, hosted: HostedSkill, issuer: Holder) -> bool:
        """Return whether an issuer other than `issuer` waits for slots of this hosted skill."""
        return any(
            ask[0] != issuer
            and ask[1] == hosted.skill
            and ask[2] in ("", hosted.version)
            and set(ask[0][1]).issubset(self._supply.labels_of(hosted))
            for ask in self._unnotified
        )

    def served(self, hosted: HostedSkill, ask: Ask) -> None:
        """Take an issuer that is being offered slots off the waiting list, and end its claim."""
        self._forget_ask(ask)
        claim = self._claims.get(hosted)
        if claim is not None and claim.issuer == ask[0]:
            claim.until = 0

    def offered(
        self, groups: list[HostedSkill], ask: Ask, invite: messages.Invite, slots: int, now: Instant
    ) -> None:
        """Keep an issuer waiting for the urgent slots not offered, if lower priorities compete."""
        lacking = min(invite.urgent, invite.units) - slots
        for hosted in groups:
            self.urgency.served(hosted, ask[0], now)
            if lacking > 0 and self.urgency.outranks_any(hosted, invite.priority, now):
                self._add(ask, invite, now)
                self.urgency.lacks(hosted, ask[0], invite, lacking, now)

    def _forget_ask(self, ask: Ask) -> None:
        self._unnotified.pop(ask, None)
        self._spans.pop(ask, None)
        self._sellers.pop(ask, None)

    def forget(self, issuer: bytes) -> None:
        """Remove a peer that is down or has restarted from the waiting list."""
        self.urgency.forget(issuer)
        for ask in [ask for ask in self._spans if ask[0][0] == issuer]:
            self._forget_ask(ask)

    def withdrawn(self, hosted: HostedSkill) -> None:
        """Drop the claim and the contest for a skill that this peer no longer hosts."""
        self._claims.pop(hosted, None)
        self.urgency.withdrawn(hosted)

    def tell(self, now: Instant) -> None:
        """Send a `Vacancy` to the longest-waiting issuers for which there is now a free slot."""
        told = []
        for ask, priority in self._unnotified.items():
            issuer, skill, version = ask
            groups = self._supply.fitting(skill, version, issuer[1])
            free = [group for group in groups if group.free]
            if ask in self._sellers:
                free = [it for it in free if it.first_with_room(self._sellers[ask], it.free)]
            hosted = next(
                (g for g in free if g.free > self.kept_from(g, issuer, priority, now)), None
            )
            if hosted is not None:
                told.append(ask)
                self._shorten_claim(hosted, issuer, now)
                for group in groups:
                    self.urgency.told(group, issuer, now)
                vacancy = messages.Vacancy(skill, version, hosted.free)
                self._outbox.send(issuer[0], vacancy)
                if len(told) == VACANCIES_PER_STEP:
                    break
        for ask in told:
            del self._unnotified[ask]

    def _shorten_claim(self, hosted: HostedSkill, issuer: Holder, now: Instant) -> None:
        """Let an issuer's claim expire within `CLAIM_NS`, because it is being sent a `Vacancy`."""
        claim = self._claims.get(hosted)
        if claim is not None and claim.issuer == issuer:
            claim.until = min(claim.until, now + CLAIM_NS)

    def deadline(self) -> Instant | None:
        """Return when a claim, a need or a turn next expires, or idle slots are next checked."""
        dues = [each.until for each in self._claims.values() if each.until] if self._claims else ()
        least = min(self._idle_check_at, self.urgency.due, *dues)
        return least if least < NEVER else None

    def wake(self, now: Instant) -> None:
        """Expire the claims that were not taken up, announce vacancies, and recall idle slots."""
        for claim in self._claims.values():
            if claim.until <= now:
                claim.until = 0
        self.urgency.wake(now)
        self.tell(now)
        if self._idle_check_at <= now:
            self._idle_check_at = NEVER
            for hosted in self._supply:
                self.recall_idle(hosted, now)

    def check(self) -> None:
        """Assert that the waiting list is bounded."""
        assert len(self._spans) <= WAITING_LIMIT, "bounded-auction-tables: waiting"
        assert self._unnotified.keys() <= self._spans.keys(), "bounded-auction-tables: told nobody"
