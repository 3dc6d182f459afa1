"""Issuers that a bidder turned away: who hears of room, and what others give back for them.

An issuer that was turned away as busy for `TENURE_NS`, and still asks, makes the bidder
ask whoever holds most here to give some back (`Recall`). What falls free then is kept
for the one that waited, for a moment. Slots in which nothing runs go back at once.
This shares slots between issuers of equal priority; `urgency.py` decides between the others.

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
    """Slots of a skill that were called back for an issuer, which comes first until then."""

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
        """Return whether another recall must wait. An issuer without any slot comes first."""
        return now < self.again_at and not (self.held and invite.urgent and not invite.held)


class Waiting:
    """Issuers that were told `busy`, and what was called back for them; one claim a skill."""

    def __init__(self, supply: Supply, grants: Grants, outbox: Outbox) -> None:
        self._supply = supply
        self._grants = grants
        self._outbox = outbox
        self.urgency = Urgency(grants, outbox)
        self._untold: dict[Ask, int] = {}
        """Those that have not heard of room yet, with their priorities."""
        self._spans: dict[Ask, tuple[Instant, Instant]] = {}
        """When each was turned away first, and last, since it was served."""
        self._sellers: dict[Ask, messages.Sellers] = {}
        """The only sellers that each one waits for, if it has a shortlist."""
        self._claims: dict[HostedSkill, Claim] = {}
        self._look_at = NEVER
        """When to look again for slots that idle."""

    def waited(self, ask: Ask, now: Instant) -> int:
        """Nanoseconds since the issuer was turned away first, as long as it goes on asking."""
        first, last = self._spans.get(ask, (now, now))
        return now - first if now - last <= WAITED_NS else 0

    def kept_from(self, hosted: HostedSkill, issuer: Holder, priority: int, now: Instant) -> int:
        """How many slots are kept for somebody else."""
        claim = self._claims.get(hosted)
        kept = self.urgency.kept_from(hosted, issuer, priority, now)
        if claim is None or claim.issuer == issuer or now >= claim.until:
            return kept
        comes_first = priority > claim.priority or self.urgency.has_turn(hosted, issuer, now)
        return kept if comes_first else max(kept, claim.slots)

    def turned_away(
        self, groups: list[HostedSkill], ask: Ask, invite: messages.Invite, now: Instant
    ) -> None:
        """An issuer finds no room: it waits, and others may have to give some back."""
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
        """Return whether an issuer has tasks and no slot, while others have long had theirs."""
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
        """Note that an issuer is to hear of room beyond what has been offered to it."""
        self._add(ask, invite, now)
        self._recall_shortlisted(groups, ask[0], invite, invite.units - offered)

    def _recall_shortlisted(
        self, groups: list[HostedSkill], issuer: Holder, invite: messages.Invite, lacking: int
    ) -> None:
        """Recall idle slots at once for an issuer that would otherwise buy worse ones."""
        if invite.sellers is not None:
            others = [it for it in self._wanted(groups, invite) if it.holder != issuer]
            for grant in others[-IDLE_RECALLS_LIMIT:]:
                recall = messages.Recall(grant.lot, min(grant.slots, lacking), 0, if_idle=True)
                self._outbox.send(grant.issuer, recall)

    def _wanted(self, groups: list[HostedSkill], invite: messages.Invite) -> list[Grant]:
        """Return the grants whose slots an issuer would take."""
        grants = [grant for grant in self._grants if grant.hosted in groups]
        if invite.sellers is None:
            return grants
        names = dict(invite.sellers)
        return [grant for grant in grants if grant.seller is None or grant.seller in names]

    def _add(self, ask: Ask, invite: messages.Invite, now: Instant) -> None:
        """Remembers who was turned away; the longest wait is forgotten when there are too many."""
        first = now - self.waited(ask, now)
        if ask not in self._spans and len(self._spans) >= WAITING_LIMIT:
            self._forget_ask(next(iter(self._spans)))
        self._untold[ask] = invite.priority
        self._sellers.pop(ask, None)
        if invite.sellers is not None:
            self._sellers[ask] = invite.sellers
        self._spans[ask] = (first, now)

    def _recall(
        self, groups: list[HostedSkill], issuer: Holder, invite: messages.Invite, now: Instant
    ) -> None:
        """Have whoever holds most in these groups give some back."""
        if any(self._claims[each].delays(invite, now) for each in groups if each in self._claims):
            return
        held = {issuer: 0}
        grants = self._wanted(groups, invite)
        grants = [g for g in grants if g.priority == invite.priority or g.holder == issuer]
        for grant in grants:
            held[grant.holder] = held.get(grant.holder, 0) + grant.slots
        # Among equals another one is asked each time, because the last may have none to spare.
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
        """Whoever holds slots that nothing runs in gives them back at once, where others wait.

        Slots that were granted just now are about to be used. Only the holder knows which
        are idle; that little is to do here is a hint, and may be old.
        """
        if not self._untold or hosted.queued or not hosted.granted:
            return
        for grant in self._grants:
            if grant.hosted is not hosted or not self._others_wait(hosted, grant.holder):
                continue
            due = grant.given_at + USED_WITHIN_NS
            if grant.asked_at:
                due = max(due, grant.asked_at + IDLE_AGAIN_NS)
            if now < due:
                self._look_at = min(self._look_at, due)
            else:
                grant.asked_at = now
                self._look_at = min(self._look_at, now + IDLE_AGAIN_NS)
                recall = messages.Recall(grant.lot, grant.slots, 0, if_idle=True)
                self._outbox.send(grant.issuer, recall)

    def _others_wait(self, hosted: HostedSkill, issuer: Holder) -> bool:
        """Whether somebody else than this issuer waits for room at a skill."""
        return any(
            ask[0] != issuer
            and ask[1] == hosted.skill
            and ask[2] in ("", hosted.version)
            and set(ask[0][1]).issubset(self._supply.labels_of(hosted))
            for ask in self._untold
        )

    def served(self, hosted: HostedSkill, ask: Ask) -> None:
        """The issuer has asked again, and is offered something: nothing is kept for it now."""
        self._forget_ask(ask)
        claim = self._claims.get(hosted)
        if claim is not None and claim.issuer == ask[0]:
            claim.until = 0

    def offered(
        self, groups: list[HostedSkill], ask: Ask, invite: messages.Invite, slots: int, now: Instant
    ) -> None:
        """Let an issuer that was offered slots wait for more, if lower priorities compete."""
        lacking = min(invite.urgent, invite.units) - slots
        for hosted in groups:
            self.urgency.served(hosted, ask[0], now)
            if lacking > 0 and self.urgency.outranks_any(hosted, invite.priority, now):
                self._add(ask, invite, now)
                self.urgency.lacks(hosted, ask[0], invite, lacking, now)

    def _forget_ask(self, ask: Ask) -> None:
        self._untold.pop(ask, None)
        self._spans.pop(ask, None)
        self._sellers.pop(ask, None)

    def forget(self, issuer: bytes) -> None:
        """The issuer is gone."""
        self.urgency.forget(issuer)
        for ask in [ask for ask in self._spans if ask[0][0] == issuer]:
            self._forget_ask(ask)

    def withdrawn(self, hosted: HostedSkill) -> None:
        """The skill is not hosted any more."""
        self._claims.pop(hosted, None)
        self.urgency.withdrawn(hosted)

    def tell(self, now: Instant) -> None:
        """Tells those who waited longest that there is room, where there is."""
        told = []
        for ask, priority in self._untold.items():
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
                self._told(hosted, issuer, now)
                for group in groups:
                    self.urgency.told(group, issuer, now)
                vacancy = messages.Vacancy(skill, version, hosted.free)
                self._outbox.send(issuer[0], vacancy)
                if len(told) == VACANCIES_PER_STEP:
                    break
        for ask in told:
            del self._untold[ask]

    def _told(self, hosted: HostedSkill, issuer: Holder, now: Instant) -> None:
        """The one that waits hears of room: it has a moment to come for it."""
        claim = self._claims.get(hosted)
        if claim is not None and claim.issuer == issuer:
            claim.until = min(claim.until, now + CLAIM_NS)

    def deadline(self) -> Instant | None:
        """When slots are kept for somebody no longer, or may idle: others are to have them."""
        dues = [each.until for each in self._claims.values() if each.until] if self._claims else ()
        least = min(self._look_at, self.urgency.due, *dues)
        return least if least < NEVER else None

    def wake(self, now: Instant) -> None:
        """Whoever has not come by now has lost its claim."""
        for claim in self._claims.values():
            if claim.until <= now:
                claim.until = 0
        self.urgency.wake(now)
        self.tell(now)
        if self._look_at <= now:
            self._look_at = NEVER
            for hosted in self._supply:
                self.recall_idle(hosted, now)

    def check(self) -> None:
        """Asserts the limit."""
        assert len(self._spans) <= WAITING_LIMIT, "bounded-auction-tables: waiting"
        assert self._untold.keys() <= self._spans.keys(), "bounded-auction-tables: told nobody"
