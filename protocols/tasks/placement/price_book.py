"""The standing prices that a leader knows, and the scores that follow from them.

A skill gets a `Market` when a host mentions a price, a caller sets a limit, or its rival agents get
scores. While its tasks are queued, all its hosts are asked once a second. That renews the
subscription under which they report changes at once, and makes up for a report that was lost. If a
skill has many hosts, and the tasks set no limit, they are asked less often, down to every ten
seconds. Nothing here is stored.
"""

from collections import deque
from collections.abc import Iterator

import msgspec

from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Now
from protocols.signals import (
    NO_PRICE,
    PAUSED,
    PRICES_VALID_NS,
    Labels,
    MemberUp,
    PricesListed,
    PricesWanted,
    Seller,
)
from protocols.tasks.awards import LOST, RULED_OUT, ScoredBid
from protocols.tasks.context import LeaderContext
from protocols.tasks.parts import Part
from protocols.tasks.placement.absent_hosts import RETURN_NS, AbsentHosts
from protocols.tasks.placement.agent_records import AgentRecords
from protocols.tasks.placement.breakers import OPEN
from protocols.tasks.placement.offers import agent_behind, terms_of
from protocols.tasks.placement.ranking import DOUBTS, Offer, are_scored, cost_of, rank
from protocols.tasks.placement.scheduler import Pool
from protocols.tasks.placement.tiers import Entry, Needs, Tiers
from protocols.tasks.skills.adverts import eligible

Skill = tuple[str, str]
MARKETS_LIMIT = 1024
ASK_EVERY_NS = SECOND_NS
ASKED_AT_ONCE, ASK_PAUSES_LIMIT = 16, 10
"""The pause between two questions grows by `ASK_EVERY_NS` for so many hosts, so many times."""
ANSWER_NS = 250 * MILLISECOND_NS
"""How long tasks wait for the first list of a host."""
REPEAT_NS = 60 * MILLISECOND_NS
"""How often the host is asked meanwhile, so that one lost message does not hide its prices."""
VANISHED_LIMIT = 256
"""How many sellers of a skill that have vanished from live peers are expected back."""


class Market:
    """The latest price list of each host of one skill, with the time at which it arrived."""

    def __init__(self) -> None:
        self.lists: dict[bytes, tuple[int, PricesListed]] = {}
        self.is_priced = False
        self.revision = 0
        self.ask_at = self.repeat_at = self.renew_at = 0
        self.awaited: dict[bytes, int] = {}
        """Until when tasks wait for each host whose prices are not known."""
        self.vanished: deque[tuple[int, Seller]] = deque(maxlen=VANISHED_LIMIT)

    def knows(self, peer: bytes, since: int) -> bool:
        """Return whether a price list from `peer` has arrived at or after `since`."""
        return peer in self.lists and self.lists[peer][0] >= since

    def sellers(self, peer: bytes, requires: Labels = ()) -> Iterator[Seller]:
        """Yield the sellers with these labels in a host's last list."""
        for labels, sellers in self.lists[peer][1].groups if peer in self.lists else ():
            if set(requires).issubset(labels):
                yield from sellers

    def revise(self) -> None:
        """Raise `revision` and recompute `is_priced`, after a price list has changed."""
        self.revision += 1
        self.is_priced = any(
            seller.price != NO_PRICE for peer in self.lists for seller in self.sellers(peer)
        )


class PriceBook(Part):
    """Collects the hosts' standing prices for each skill, and ranks the sellers by them."""

    def __init__(self, context: LeaderContext, absent: AbsentHosts, records: AgentRecords) -> None:
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._absent = absent
        self.records = records
        self._outbox = context.outbox
        self.markets: dict[Skill, Market] = {}

    def market(self, skill: Skill) -> Market:
        """Return the hosts' price lists for a skill, as a `Market` that is created if needed."""
        if skill not in self.markets:
            if len(self.markets) >= MARKETS_LIMIT:
                del self.markets[next(iter(self.markets))]
            self.markets[skill] = Market()
        return self.markets[skill]

    def has_scored_rivals(self, pool: Pool, now: Now) -> bool:
        """Return whether several agents have a pool's skill, and their results are scored."""
        if pool.rivals is None:
            pool.rivals = self._catalogue.rivals((pool.skill, pool.version))
            pool.scored = ((-1, 0), False)
        stamp = (self.records.revision, now.monotonic_ns // ASK_EVERY_NS)
        if pool.rivals and pool.scored[0] != stamp:
            records = [self.records.of(pool.skill, pool.version, agent) for agent in pool.rivals]
            pool.scored = (stamp, are_scored([record.read("", now) for record in records]))
        return pool.scored[1]

    def listed(self, listed: PricesListed, now: int) -> None:
        """Store a host's price list, unless a newer one has just come or it lacks the skill."""
        peer, skill = listed.peer, (listed.skill, listed.version)
        if self._catalogue.digest_of(*skill, peer) is None:
            return
        market = self.market(skill)
        held = market.lists[peer][1] if peer in market.lists else None
        if listed.is_unchanged:
            if held is None or held.serial != listed.serial:
                return
            listed = held
        elif held and market.knows(peer, now - ASK_EVERY_NS) and listed.serial <= held.serial:
            return
        before = list(market.sellers(peer))
        market.lists[peer] = (now, listed)
        market.awaited.pop(peer, None)
        names = {seller.name for seller in market.sellers(peer)}
        market.vanished.extend((now, seller) for seller in before if seller.name not in names)
        market.revise()

    def ask(self, market: Market, pool: Pool, now: int) -> int:
        """Ask a skill's hosts for their prices, if that is due.

        Returns:
            The time until which tasks should at least wait for the missing answers.
        """
        if now >= market.ask_at + PRICES_VALID_NS:
            market.awaited.clear()
        hosts = self._catalogue.able(pool.skill, pool.version)
        unknown = [peer for peer in hosts if not market.knows(peer, now - PRICES_VALID_NS)]
        asked = [peer for peer in unknown if peer not in market.awaited]
        market.awaited.update(dict.fromkeys(asked, now + ANSWER_NS))
        if now >= market.repeat_at:
            asked = [peer for peer in unknown if now < market.awaited[peer]]
        # Only fresh prices can show that a limit is hopeless.
        pauses = 0 if pool.band else min(len(hosts) // ASKED_AT_ONCE, ASK_PAUSES_LIMIT - 1)
        if now >= market.ask_at or (pool.band and now >= market.renew_at):
            market.ask_at = now + ASK_EVERY_NS
            if not pauses or now >= market.renew_at + pauses * ASK_EVERY_NS:
                asked, market.renew_at = hosts, market.ask_at
        if asked:
            held = market.lists
            serials = {peer: held[peer][1].serial for peer in asked if peer in held}
            self._outbox.emit(PricesWanted(pool.skill, pool.version, tuple(asked), serials))
            market.repeat_at = now + REPEAT_NS
        return min(market.repeat_at, max((market.awaited[peer] for peer in unknown), default=0))

    def rank(self, market: Market, pool: Pool, needs: Needs, now: Now) -> Tiers:
        """Rank the sellers at the healthy hosts that have a pool's skill and labels.

        Hosts without a recent price list, and sellers without slots, are listed as unusable.
        """
        offers: list[Offer] = []
        sellers: dict[tuple[bytes, str], Seller] = {}
        unusable: list[Entry] = []
        for peer in self._catalogue.able(pool.skill, pool.version, pool.requires):
            name = self._catalogue.name_of(peer)
            if not market.knows(peer, now.monotonic_ns - PRICES_VALID_NS):
                silent = ScoredBid(name, "", "silent", units=0)
                unusable.append(Entry(peer, Seller("", "", 0), silent))
                continue
            for seller in {it.name: it for it in self._sellers(market, pool, peer)}.values():
                if seller.slots:
                    sellers[peer, seller.name] = seller
                    offers.append(self._offer(pool, peer, seller, needs))
                else:
                    away = ScoredBid(name, seller.title, "away", units=0)
                    unusable.append(Entry(peer, seller, away))
        terms = terms_of(self._catalogue, pool, needs.limits, needs.worth)
        ranked = rank(offers, terms, self.records, now)
        failed = needs.failed_agents
        if failed and any(not it.is_excluded and it.offer.agent not in failed for it in ranked):
            # An agent that has failed would otherwise use up the retries at its other hosts.
            offers = [it._replace(failures=(it.agent in failed, it.failures[1])) for it in offers]
            ranked = rank(offers, terms, self.records, now)
        has_trusted = any(each.bid.outcome == LOST for each in ranked)
        entries = []
        for *_, offer, bid, _ in ranked:
            is_needed = bid.outcome in DOUBTS and not has_trusted
            usable = msgspec.structs.replace(bid, outcome=LOST) if is_needed else bid
            entries.append(Entry(offer.peer, sellers[offer[:2]], usable, offer.claim))
        return Tiers(needs, entries + unusable)

    def _sellers(self, market: Market, pool: Pool, peer: bytes) -> list[Seller]:
        """Return a host's sellers whose agents have the labels of a pool."""
        sellers = list(market.sellers(peer, pool.requires))
        if not pool.requires:
            return sellers
        agents = self._catalogue.agents_at(peer, (pool.skill, pool.version))
        unfit = {it.name for it in agents} - {it.name for it in eligible(agents, pool.requires)}
        return [it for it in sellers if it.title not in unfit]

    def _offer(self, pool: Pool, peer: bytes, seller: Seller, needs: Needs) -> Offer:
        obstacle, pace = "", pool.paces.get(peer)
        agent = agent_behind(self._catalogue, pool, peer, seller.title)
        if peer in self._catalogue.troubled:
            adverts = self._catalogue.agents_at(peer, (pool.skill, pool.version))
            states = {it.state if it.until_ms else "" for it in adverts if it.name == agent}
            obstacle = "paused at a usage limit" * (states == {PAUSED})
        if needs.limits is not None and seller.is_unknown:
            obstacle = "its price is not known"
        elif pool.breaker_of(peer).state == OPEN:
            obstacle = "its circuit breaker is open"
        has_failed = (peer, seller.name) in needs.failed or (peer, None) in needs.failed
        return Offer(
            peer, seller.name, self._catalogue.name_of(peer), seller.title,
            agent, seller, seller.slots, 0 if pace is None else round(pace.mean_us),
            failures=(0, has_failed), obstacle=obstacle,
        )  # fmt: skip

    def is_hopeless(self, market: Market, pool: Pool, tiers: Tiers, now: int) -> bool:
        """Return whether no seller meets a task's bid limits, and no absent one is likely to.

        This is only True if all hosts have sent their prices recently.
        """
        if (limits := tiers.needs.limits) is None:
            return False
        ruled_out = [entry.seller for entry in tiers.entries if entry.bid.outcome in RULED_OUT]

        def fits(seller: Seller) -> bool:
            objection = limits.objection(cost_of(seller.cost, seller.usd), seller.confidence)
            return seller.is_unknown or not (objection or seller in ruled_out)

        catalogue, skill = self._catalogue, (pool.skill, pool.version)
        hosts = catalogue.able(*skill, pool.requires)
        if not hosts or not all(market.knows(peer, now - 2 * ASK_EVERY_NS) for peer in hosts):
            return False
        away = self._absent.of(skill, pool.requires, now)
        if not set(away).isdisjoint(hosts):
            return False  # It has restarted, so more of its workers may be coming.
        for peer in (*hosts, *away):
            sellers = self._sellers(market, pool, peer)
            if not sellers or any(map(fits, sellers)):
                return False
        return not any(now < at + RETURN_NS and fits(seller) for at, seller in market.vanished)

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Ask for prices again, because a member may have restarted or missed the question."""
        mono, peer = now.monotonic_ns, member.peer
        for market in self.markets.values():
            if peer in market.lists and market.lists[peer][1].serial[0] != member.boot:
                market.lists[peer] = (-NEVER, market.lists[peer][1])
            if self._leaders.asks_few:
                market.awaited.pop(peer, None)  # Only this member is asked, if it has no list here.
            else:
                market.ask_at = min(market.ask_at, mono)

    def forget_peer(self, peer: bytes) -> None:
        """Drop a peer's prices."""
        for market in self.markets.values():
            market.awaited.pop(peer, None)
            if market.lists.pop(peer, None):
                market.revise()
