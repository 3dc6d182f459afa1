"""Places the tasks of skills that have quotes, one lot for each. See docs/design/market.md#quotes.

Tasks leave the head of their pool's queue for its *window*, where they wait until they start:

    queue ──► asking ──a bid──► in its winner's line ──a free slot──► attempt
                ▲  └──no bid──► unbid ──all have answered──► dead letter
                └────a pause─────┘

Nothing here is stored. A new leader opens new lots, and the agents' peers have kept the quotes.

A quote carries its agent's slots, mean duration and load, from which the leader estimates the wait.
A task whose winner is full waits at the leader, in that agent's *line*. An urgent task is sent
ahead instead, and takes the host's next free slot from the tasks of all leaders. Each second, the
leader ranks these tasks again, and repeats one lot to learn of loads and new agents.

While all agents are busy, 32 tasks of a queue are in lots and lines. While one has a free slot, the
leader goes on through the queue, also on disk, up to a limit, because that agent's work may be
further back. It then ranks only the oldest 256 tasks again each second, and 256 of the others in
turn. Under a rate limit, one that waits for a busy winner also holds up those behind it.

An agent whose quote handler fails or times out five times in a row for one task no longer keeps
that task from ending as `NoBidder`, because a caller would otherwise wait for ever on a bug.

Invariants:
    quoted-aside: a task in a window is accepted, is in no pool's queue, and is in at most one line.
"""

import random
from dataclasses import dataclass, field

from msgspec import Raw
from msgspec.structs import replace

from mesh.definitions.panel_labels import BIDS, DECLINED, named_agent
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.quotes import (
    BYTE_NS,
    Load,
    Quote,
    QuoteRequest,
    QuotesOpened,
    QuotesWanted,
    named_inputs,
    share_of,
)
from protocols.tasks.awards import (
    BIDS_LIMIT,
    NO_BIDDER,
    QUOTE,
    Award,
    declined_text,
    no_bidder_text,
)
from protocols.tasks.bounds import HOLDS_LIMIT
from protocols.tasks.causes import owner_in
from protocols.tasks.context import LeaderContext
from protocols.tasks.dispatch.panels import Panels
from protocols.tasks.dispatch.staying_costs import StayingCosts
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.readoption import is_expected_back
from protocols.tasks.messages import ReserveForQuote
from protocols.tasks.parameters import NEVER, PARKED_PER_SLOT, PARKED_SPARE
from protocols.tasks.parts import TimedPart
from protocols.tasks.placement import transitions
from protocols.tasks.placement.absent_hosts import RETURN_NS, AbsentHosts
from protocols.tasks.placement.agent_records import AgentRecords
from protocols.tasks.placement.bound_runs import awaited_agent, is_bound
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.invitees import FILLED_LIMIT, Invitees
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.quote_failures import has_failed
from protocols.tasks.placement.quote_ranking import (
    Answers,
    Bidder,
    Bidders,
    Ranking,
    bidders_in,
    is_beyond_vote,
)
from protocols.tasks.placement.scheduler import Pace, Pool, pool_of
from protocols.tasks.state.quote_holds import QuoteHold, hold_number
from protocols.tasks.state.task import ACCEPTED, DEAD, FAILED, GONE_OUT, OK, Attempt, Task
from protocols.wire import encode

LOTS_LIMIT, LOTS_BYTES = 32, 4 * 1024 * 1024
"""The most open lots of one pool, and the most bytes of their tasks."""
ASKED_LIMIT = 512
"""A pool opens no further lot while one host may be running this many quote handlers for it."""
WINDOW, WINDOW_MOST = 32, 16_384
"""How many of a pool's tasks are asking or in lines. The second limit holds while an agent has a
free slot, because its work may be further back, and for tasks that are more urgent than those."""
QUOTES_LIMIT = 524_288
"""A window with this many quotes is as full as one with `WINDOW_MOST` tasks."""
REVIEWED_LIMIT = 256
"""A review ranks this many of a window's oldest tasks again, and as many of the others in turn."""
UNBID_LIMIT = 1024
"""How many of a pool's tasks may wait for a bid without taking room in its window."""
TOLD_LIMIT = 1000
"""The most characters with which a wait lists the hosts' answers."""
REVIEW_LEAST_NS, REVIEW_NS = 250 * MILLISECOND_NS, SECOND_NS
"""Waiting tasks are ranked again at most, and those in lines at least, this often."""
PAUSE_FIRST_NS, PAUSE_MOST_NS = 500 * MILLISECOND_NS, 15 * SECOND_NS
"""The pause before the hosts are asked again for a task without a bid. It doubles."""
FAILURES_LIMIT = 5
"""After this many rounds in which a quote handler has failed, a task no longer waits for it."""


@dataclass(eq=False)
class _Window:
    """The tasks that have left a pool's queue to be quoted for, and have not started yet.

    Attributes:
        to_ask: Those that need a lot, and wait for room among the open ones.
        bidders: The agents that answered the latest lot.
        quotes: How many quotes its tasks hold.
        reviewed: How far the reviews have come through the tasks behind the oldest.
        priority: The lowest priority among the tasks, or less.
        most: What it has grown to. It keeps that size, or the queue would stand still while it
            shrinks, and with it the shares of other callers.
        probe_at: When a lot may be repeated only to learn of loads. It sends its inputs again.
    """

    pool: Pool
    hosts: list[bytes]
    invitees: Invitees
    tasks: dict[Task, "_Bidding"] = field(default_factory=dict)
    to_ask: dict["_Bidding", None] = field(default_factory=dict)
    bidders: list[Bidder] = field(default_factory=list)
    lots: int = 0
    size: int = 0
    unbid: int = 0
    quotes: int = 0
    reviewed: int = 0
    priority: int = NEVER
    most: int = WINDOW
    probe_at: int = 0

    @property
    def count(self) -> int:
        """How many of its tasks take room."""
        return len(self.tasks) - min(self.unbid, UNBID_LIMIT)


@dataclass(eq=False, slots=True)
class _Bidding:
    """The answers for one task's next attempt.

    Attributes:
        invited: The peers that were invited in this round, which ends with a bid or the last host.
        ask_at: When the next round begins, if there is no bid.
        unbid_at: Since when a panel's task has had no bid.
        failures: By peer and bidder, in how many rounds in a row its quote handler has failed.
    """

    task: Task
    window: _Window
    priority: int
    redriven_wall: int
    opened_wall: int
    answers: Answers = field(default_factory=dict)
    invited: tuple[bytes, ...] = ()
    ranking: Ranking = field(default_factory=Ranking)
    holds: list[QuoteHold] = field(default_factory=list)
    is_asking: bool = False
    is_unbid: bool = False
    asked_at: int = 0
    ask_at: int = NEVER
    unbid_at: int = NEVER
    rounds: int = 0
    quotes: int = 0
    failures: dict[tuple[bytes, str], int] = field(default_factory=dict)


class QuotedTasks(TimedPart):
    """Asks agents to bid for each task of a quoted skill, and sends the task to the winner."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        gate: Gate,
        absent: AbsentHosts,
        attempts: Attempts,
        outcomes: Outcomes,
        rng: random.Random,
        records: AgentRecords,
        staying_costs: StayingCosts,
        panels: Panels,
    ) -> None:
        self._panels = panels
        self._meters = context.hooks.meters
        self._staying_costs = staying_costs
        self._catalogue = context.catalogue
        self._pools = pools
        self._gate = gate
        self._absent = absent
        self._attempts = attempts
        self._outcomes = outcomes
        self._outbox = context.outbox
        self._rng = rng
        self._bidders = Bidders(context.catalogue, absent, records)
        self._records = records
        self.skills = context.catalogue.quoted
        """The skills that have quotes. While there are none, the dispatcher skips this part."""
        self._had_skills = False
        self._windows: dict[Pool, _Window] = {}
        self._waiting: dict[Task, _Bidding] = {}
        self._started: dict[Task, tuple[Attempt, Bidder]] = {}
        self._held_back: dict[tuple[str, str, int, int], Answers] = {}
        """The answers for tasks that the gate has taken back. Another lot might take so long that
        their booking under a rate limit would expire again."""
        self._lots: dict[int, tuple[_Bidding, int]] = {}
        self._ready: dict[Bidder, None] = {}
        self._number = self._reviewed_at = 0
        self.due = NEVER

    # Opening lots.

    def serves(self, pool: Pool) -> bool:
        """Return whether agents bid for each task of this pool, instead of for slots."""
        if pool.is_for_panel:
            return True
        hosts = self.skills.get((pool.skill, pool.version), ())
        is_quoted = pool.queue.had_bound_runs or (pool.to in hosts if pool.to else bool(hosts))
        if is_quoted and pool.to and not self._hosts(pool):
            return False  # `lifecycle/direct.py` decides how long its tasks wait for that peer.
        return is_quoted

    def fill(self, pool: Pool, now: Now) -> None:
        """Start the tasks whose winning bidders have room, and ask for quotes on the next ones."""
        self._pools.stop_buying(pool)
        if (window := self._windows.get(pool)) is None:
            hosts = self._hosts(pool)
            invitees = Invitees(self._catalogue, pool, hosts)
            window = self._windows[pool] = _Window(pool, hosts, invitees)
        if pool.is_for_panel:
            self._panels.tend(pool, bool(window.hosts), now)
        self._start_ready(now)
        most_lots = min(LOTS_LIMIT, max(1, ASKED_LIMIT // window.invitees.most_agents))
        while window.hosts and window.lots < most_lots and window.size < LOTS_BYTES:
            # Lots that are repeated leave room for new tasks, and the other way round.
            prefers_new = not window.to_ask or self._number % 2
            if prefers_new and self._admit(window, now):
                continue
            if not window.to_ask:
                break
            self._open(next(iter(window.to_ask)), now)
        self._start_ready(now)
        if not window.tasks and not window.lots:
            del self._windows[pool]
            pool.queue.had_bound_runs &= bool(len(pool.queue))

    def _hosts(self, pool: Pool) -> list[bytes]:
        able = self._catalogue.able(pool.skill, pool.version, pool.requires)
        return sorted([peer for peer in able if pool.to in (b"", peer)])

    def _admit(self, window: _Window, now: Now) -> bool:
        pool = window.pool
        first, count = pool.queue.first(), window.count
        if first is None:
            return False
        if count >= window.most:
            has_room = any(bidder.has_room for bidder in window.bidders)
            is_urgent = first.envelope.priority > window.priority
            most = WINDOW_MOST if window.quotes < QUOTES_LIMIT else window.most
            if count >= most * (has_room or is_urgent) + WINDOW * is_urgent:
                return False
        is_saturated = pool.parked > PARKED_SPARE and (
            pool.parked > PARKED_PER_SLOT * self._bidders.slots_for(pool.key[:2]) + PARKED_SPARE
        )
        if (task := pool.queue.pop(is_saturated)) is None:
            return False
        if window.quotes < QUOTES_LIMIT:
            window.most = min(max(window.most, count + 1), WINDOW_MOST)
        if count >= WINDOW:  # The tasks behind it have to come from the disk to be quoted for.
            self._gate.backlog.set_aside(task)
        transitions.set_aside(task)
        bidding = _Bidding(task, window, task.envelope.priority, task.redriven_wall, now.wall_ns)
        window.tasks[task] = self._waiting[task] = bidding
        window.priority = min(window.priority, bidding.priority)
        self._gate.followed[task] = True
        if answers := self._held_back.pop(_next_attempt(task), None):
            bidding.answers = answers
            self._rank(bidding, now)
        if bidding.ranking.winner is None:
            task.waits_for = "the quotes of its skill's hosts"
            self._open(bidding, now)
        return True

    def awaited_lot(self, task: Task) -> str:
        """Return the `waits_for` text of a queued task for which no quotes are being asked yet.

        There is one only if an agent has a free slot, but the leader already holds as many quoted
        tasks as it may. Otherwise return "".
        """
        pool = self._pools.find(task.envelope)
        window = None if pool is None else self._windows.get(pool)
        if window is None or window.count < window.most:
            return ""
        if not any(bidder.has_room for bidder in window.bidders):
            return ""
        return (
            f"its turn to be quoted for: its leader already holds {window.count:,} quoted tasks of "
            "its queue, which wait for their agents"
        )

    def _open(self, bidding: _Bidding, now: Now) -> None:
        task, window, envelope = bidding.task, bidding.window, bidding.task.envelope
        if self._gate.may_be_paused(task):
            self.take_back(task)  # A quote may cost money, or end the task.
            return
        window.to_ask.pop(bidding, None)
        peers = window.invitees.choose(bidding.invited, self._rng)
        bidding.invited += tuple(peers)
        budget = share_of(task.bounds.limits, len(peers))
        quoted, requests, timeout_ms = self.skills.get(window.pool.key[:2], {}), [], 0
        for peer in peers:
            terms = quoted.get(peer)
            timeout_ms = max(timeout_ms, 0 if terms is None else terms.timeout_ms)
            request = QuoteRequest(
                task.id, task.redriven_wall or task.accepted_wall, envelope.skill, envelope.version,
                envelope.requires, named_inputs(task.input, () if terms is None else terms.inputs),
                envelope.space, envelope.principal, budget, bool(envelope.sensitive),
                owner_in(envelope.cause), bool(task.kept_until) and task.is_kept,
            )  # fmt: skip
            requests.append((peer, request))
        size = sum([len(request.inputs) for _, request in requests])
        self._number += 1
        self._lots[self._number] = (bidding, size)
        window.lots += 1
        window.size += size
        window.probe_at = now.monotonic_ns + size * BYTE_NS
        bidding.is_asking, bidding.asked_at, bidding.ask_at = True, now.monotonic_ns, NEVER
        self._outbox.emit(QuotesWanted(self._number, timeout_ms, tuple(requests)))

    def take_back(self, task: Task) -> bool:
        """Stop the bidding for a task, and have its limits checked again before it is requeued.

        Return False if the task was not being bid for.
        """
        if (bidding := self._waiting.get(task)) is not None:
            self._drop(bidding)
            transitions.take_from_aside(task)
            self._gate.take_back(task)
        return bidding is not None

    def _ask_again(self, bidding: _Bidding) -> None:
        if not bidding.is_asking:
            bidding.invited, bidding.ask_at = (), NEVER
            bidding.window.to_ask[bidding] = None
            self._pools.touch(bidding.window.pool)

    def reserve(self, link: bytes, message: ReserveForQuote, task: Task | None, now: Now) -> None:
        """Reserve part of a task's budget for a bidder's quote handler, while bids are still open.

        A request that comes later, or from a peer that was not invited, is ignored.
        """
        bidding = None if task is None else self._waiting.get(task)
        if bidding is None or not bidding.is_asking or link not in bidding.invited:
            return
        if len(bidding.holds) < HOLDS_LIMIT:
            bidding.holds.append(QuoteHold(bidding.task, link, message, self._outbox))
            for meter in self._meters:
                meter.reserve_for_quote(bidding.holds[-1], now)

    # Deciding.

    def opened(self, opened: QuotesOpened, now: Now) -> None:
        """Rank the quotes that an auction has revealed, and queue its task for the winner.

        If some agent has not been reached, further hosts are asked first. A task without an
        acceptable bid waits for another auction, or ends as a dead letter.
        """
        self.follow()
        bidding, size = self._lots.pop(opened.number)
        task, window = bidding.task, bidding.window
        window.lots -= 1
        window.size -= size
        self._pools.touch(window.pool)
        is_waiting = self._waiting.get(task) is bidding
        if is_waiting:
            self._take_loads(bidding, opened)
        given = [it for _, each in opened.answers if not isinstance(each, str) for it in each]
        self._records.quoted(task.envelope.skill, task.envelope.version, task.id, given, now)
        for peer, quotes in opened.answers:
            kept = {quote.answer for quote in _quotes_in(bidding.answers.get(peer))}
            if not isinstance(quotes, str) or not ("bid" in kept or kept == {"abstained"}):
                bidding.answers[peer] = quotes
        self._settle(bidding)
        bidding.is_asking = False
        if is_waiting and self._lacks_agent(bidding):
            window.to_ask[bidding] = None
        elif is_waiting and BIDS in window.pool.requires:
            self._list_bidders(bidding, now)
        elif is_waiting:
            self._rank(bidding, now)
            if bidding.ranking.winner is None:
                self._without_bid(bidding, now)
            elif task.is_kept and _is_beyond_vote(bidding):
                task.kept_until = GONE_OUT
                self.take_back(task)
            else:
                _drop_abstentions(bidding)
                if task.is_kept:
                    self._staying_costs.quoted_for(task, bidding.ranking.bids[0], now)

    def _list_bidders(self, bidding: _Bidding, now: Now) -> None:
        """End a task that only asks for bids with the names of its bidders."""
        ranking = self._bidders.rank(bidding.task, bidding.answers, bidding.window.hosts, now)
        self._drop(bidding)
        self._outcomes.computed(bidding.task, Raw(encode(bidders_in(ranking))), now)

    def _lacks_agent(self, bidding: _Bidding) -> bool:
        """Return whether an agent's host was silent, and another of its hosts can be asked."""
        if len(bidding.window.hosts) <= FILLED_LIMIT:
            return False
        answered = [peer for peer, quotes in bidding.answers.items() if isinstance(quotes, tuple)]
        return bidding.window.invitees.lacks_agent(bidding.invited, answered)

    def _settle(self, bidding: _Bidding) -> None:
        while bidding.holds:
            bidding.holds.pop().is_lot_open = False
        every = [(peer, it) for peer, each in bidding.answers.items() for it in _quotes_in(each)]
        spent = [(quote.agent, quote.spent) for _, quote in every if quote.spent is not None]
        if spent or bidding.task.account.tab is not None:
            calls = [(peer, *quote.last_call) for peer, quote in every if quote.last_call]
            costs = {hold_number(peer, call): cost for peer, call, cost in calls}
            for meter in self._meters:
                meter.settle_quotes(bidding.task, spent, costs)

    def _take_loads(self, bidding: _Bidding, opened: QuotesOpened) -> None:
        task, window, has_news = bidding.task, bidding.window, False
        window.bidders = []
        self._bidders.trim()
        for peer, quotes in opened.answers:
            if isinstance(quotes, str) or not self._catalogue.is_here(peer):
                continue
            present = {quote.bidder for quote in quotes}
            for earlier in _quotes_in(bidding.answers.get(peer)):
                gone = None if earlier.bidder in present else self._bidders.of(task, peer, earlier)
                if gone is not None:
                    gone.load = Load()
            has_news |= self._bidders.heard(task, peer, quotes)
            window.bidders += filter(None, [self._bidders.of(task, peer, it) for it in quotes])
        self._ready |= {bidder: None for bidder in window.bidders if len(bidder.line)}
        for each in window.tasks.values() if has_news else ():
            self._ask_again(each)

    def _rank(self, bidding: _Bidding, now: Now, is_counted: bool = True) -> None:
        """Put a task into the line of its best bid. It keeps its place if it is there already."""
        task, window, before = bidding.task, bidding.window, _winner_of(bidding)
        if before is not None and is_counted:
            return  # Its own place in the line would count against it. The next review ranks it.
        bidding.ranking = self._bidders.rank(task, bidding.answers, window.hosts, now)
        winner = _winner_of(bidding)
        if before is not None and winner is not before:
            before.line.purge((task,))
        window.unbid += (winner is None) - bidding.is_unbid
        bidding.is_unbid = self._gate.followed[task] = winner is None
        if winner is None:
            return
        if winner is not before:
            _line_up(task, winner)
        winner.lined[bidding.priority] = winner.lined.get(bidding.priority, 0) + 1
        task.waits_for = f"a slot of {bidding.ranking.bids[0].name}, which has made the best bid"
        bidding.ask_at = bidding.unbid_at = NEVER
        self._ready[winner] = None
        self._review_by(now.monotonic_ns + REVIEW_LEAST_NS)

    def _without_bid(self, bidding: _Bidding, now: Now) -> None:
        """Invite the other hosts, or wait for those that have not answered, or give the task up."""
        task, window, bids = bidding.task, bidding.window, bidding.ranking.bids
        if any(peer not in bidding.invited for peer in window.hosts):
            window.to_ask[bidding] = None
            return
        if task.is_kept:  # The own agents have declined it, and others have not been asked.
            task.kept_until = GONE_OUT
            self.take_back(task)
            return
        absent = self._bidders.absent_for(task, now.monotonic_ns)
        answers = {peer: _quotes_in(bidding.answers[peer]) for peer in window.hosts}
        quotes = {(peer, it.bidder): it for peer in answers for it in answers[peer]}
        failed = [bidder for bidder, quote in quotes.items() if has_failed(quote)]
        bidding.failures = {bidder: bidding.failures.get(bidder, 0) + 1 for bidder in failed}
        may_bid = any(count < FAILURES_LIMIT for count in bidding.failures.values())
        may_bid |= any(it.answer == "silent" and not has_failed(it) for it in quotes.values())
        may_bid |= bidding.ranking.has_absent_bidder
        may_bid |= is_expected_back(task, self._catalogue, now)
        if window.pool.is_for_panel:
            if self._ends_unanswered(bidding, {it.answer for it in quotes.values()}, may_bid, now):
                return
        elif all(answers.values()) and not (absent or may_bid or task.ending is not None):
            self._drop(bidding)
            text = no_bidder_text(window.pool.skill, bids)
            self._outcomes.end(task, DEAD, NO_BIDDER, text, now, None)
            return
        told = [f"{self._catalogue.name_of(peer)}: away or still starting" for peer in absent]
        told += [f"{bid.name}: {bid.outcome}" for bid in bids]
        listed = "; ".join(told[:BIDS_LIMIT])
        is_cut = len(told) > BIDS_LIMIT or len(listed) > TOLD_LIMIT
        task.waits_for = f"a bid ({listed[:TOLD_LIMIT]}{f'… of {len(told)} answers' * is_cut})"
        if is_bound(task):
            task.waits_for = awaited_agent(task)
        pause_ns = min(PAUSE_FIRST_NS << min(bidding.rounds, 16), PAUSE_MOST_NS)
        bidding.rounds += 1
        expected_until = self._absent.expected_until(window.pool.key[:2], now.monotonic_ns)
        bidding.ask_at = min(now.monotonic_ns + pause_ns, expected_until)
        self._review_by(bidding.ask_at)
        self._gate.backlog.set_aside(task)

    def _ends_unanswered(self, bidding: _Bidding, kinds: set[str], may_bid: bool, now: Now) -> bool:
        """End a panel's task if its agent has declined it, fails to quote, or stays away."""
        task, bids = bidding.task, bidding.ranking.bids
        bidding.unbid_at = min(bidding.unbid_at, now.monotonic_ns)
        is_answered = bool(kinds) and not may_bid
        is_late = bidding.unbid_at + RETURN_NS <= now.monotonic_ns
        if not ((is_answered or is_late) and self._panels.may_give_up(task, now)):
            return False
        self._drop(bidding)
        if not is_answered:
            self._panels.give_up(task, now)
        elif kinds <= {"abstained", "bid"}:
            text = declined_text(named_agent(task.envelope.requires), bids)
            self._outcomes.end(task, FAILED, DECLINED, text, now, None)
        else:
            text = no_bidder_text(task.envelope.skill, bids)
            self._outcomes.end(task, DEAD, NO_BIDDER, text, now, None)
        return True

    # Starting, and what happens to tasks meanwhile.

    def _start_ready(self, now: Now) -> None:
        self.follow()
        while self._ready:
            bidder = self._ready.popitem()[0]
            while bidder.takes_next and (task := bidder.line.pop()) is not None:
                self._start(self._waiting[task], now)

    def _start(self, bidding: _Bidding, now: Now) -> None:
        task, (bids, winner, _) = bidding.task, bidding.ranking
        assert winner is not None, "quoted-aside: in a line without a bid"
        bidder, offer = winner
        self._drop(bidding, is_in_line=False)
        transitions.take_from_aside(task)
        if bidder.peer not in bidding.window.hosts:
            pool_of(task).queue.push_front(task)
        elif self._attempts.readoption.precedes(task, bidder.peer, now):
            return
        elif self._gate.may_run(task, now):
            award = Award(QUOTE, bids, bidding.opened_wall, now.wall_ns)
            attempt = self._attempts.send_to(
                task, bidder.peer, offer.seller, now, offer.claim, award.encoded()
            )
            self._started[task] = (attempt, bidder)
            bidder.running[task], self._gate.followed[task] = None, False
        else:
            self._held_back[_next_attempt(task)] = bidding.answers
            if len(self._held_back) > UNBID_LIMIT:
                del self._held_back[next(iter(self._held_back))]

    def _drop(self, bidding: _Bidding, is_in_line: bool = True) -> None:
        task, window = bidding.task, bidding.window
        del self._waiting[task], window.tasks[task], self._gate.followed[task]
        window.to_ask.pop(bidding, None)
        window.unbid -= bidding.is_unbid
        window.quotes -= bidding.quotes
        task.waits_for = ""
        if (winner := _winner_of(bidding)) is not None:
            _leave_count(bidding)
            if is_in_line:
                winner.line.purge((task,))
        self._pools.touch(window.pool)
        if not self._waiting:
            self.due = NEVER

    def _requeue(self, bidding: _Bidding) -> None:
        self._drop(bidding)
        transitions.take_from_aside(bidding.task)
        pool_of(bidding.task).queue.push_front(bidding.task)
        self._pools.touch(pool_of(bidding.task))

    def follow(self) -> None:
        """Update the bidders' queues and slots for tasks that ended, changed or were parked."""
        while self._gate.stirred:
            task = self._gate.stirred.popitem()[0]
            if task in self._started:
                self._follow_attempt(task)
            elif (bidding := self._waiting.get(task)) is None:
                continue
            elif (task.state, task.redriven_wall) != (ACCEPTED, bidding.redriven_wall):
                self._drop(bidding)
            elif (pool_of(task), task.envelope.priority) != (bidding.window.pool, bidding.priority):
                self._requeue(bidding)

    def _follow_attempt(self, task: Task) -> None:
        attempt, bidder = self._started[task]
        if attempt.peer != bidder.peer:  # It has moved with its worker.
            self._vacate(bidder, task)
            bidder = self._bidders.at(task, attempt.peer, attempt.lot)
            self._started[task] = (attempt, bidder)
        if task.current is attempt and not attempt.is_parked:
            bidder.running[task] = None
            return
        self._vacate(bidder, task)
        if task.current is not attempt:
            del self._started[task], self._gate.followed[task]
        if attempt.status == OK:
            pool_of(task).paces.setdefault(bidder.peer, Pace()).observe(1, task.elapsed_us)

    def _vacate(self, bidder: Bidder, task: Task) -> None:
        bidder.running.pop(task, None)
        bidder.load = replace(bidder.load, full_us=0)
        if (first := bidder.line.first()) is not None:
            self._ready[bidder] = None
            self._pools.touch(pool_of(first))

    def hosts_changed(self, now: Now) -> None:
        """Have new hosts quote for the waiting tasks, and requeue those that nobody quotes for."""
        self.follow()
        for pool, window in tuple(self._windows.items()):
            before, window.hosts = window.hosts, self._hosts(pool) if self.serves(pool) else []
            window.invitees = Invitees(self._catalogue, pool, window.hosts)
            if not window.hosts:
                for bidding in tuple(window.tasks.values()):
                    self._requeue(bidding)
                del self._windows[pool]
            elif window.hosts != before:
                for bidding in window.tasks.values():
                    self._ask_again(bidding)
                self._review_by(now.monotonic_ns)
        for pool in self._pools.all():
            may_quote = self.skills or self._had_skills or pool.queue.had_bound_runs
            if (may_quote or pool.is_for_panel) and len(pool.queue):
                self._pools.touch(pool)
        self._had_skills = bool(self.skills)

    def forget_peer(self, peer: bytes) -> None:
        """Drop what is tracked of the bidders at a peer that gossip has forgotten."""
        known = self._bidders.known
        self._bidders.known = {key: each for key, each in known.items() if each.peer != peer}
        self._held_back.clear()

    # Reviews.

    def _review_by(self, at: int) -> None:
        self.due = min(self.due, max(at, self._reviewed_at + REVIEW_LEAST_NS))

    def wake(self, now: Now) -> None:
        """Rank the waiting tasks' bids again, as waits have changed, and repeat the due lots.

        One lot for each window is enough to learn the agents' loads, and whether others have come.
        """
        mono = now.monotonic_ns
        if mono < self.due:
            return
        self.follow()
        self._reviewed_at = mono
        oldest: set[_Bidding] = set()
        behind: list[_Bidding] = []
        for window in self._windows.values():
            won = [each for each in window.tasks.values() if each.ranking.winner is not None]
            oldest.update(won[:REVIEWED_LIMIT])
            start = window.reviewed if REVIEWED_LIMIT <= window.reviewed < len(won) else 0
            window.reviewed = max(start, REVIEWED_LIMIT) + REVIEWED_LIMIT
            behind += won[window.reviewed - REVIEWED_LIMIT : window.reviewed]
        self._review([each for each in self._waiting.values() if each in oldest], behind, now)
        self.due = mono + REVIEW_NS if oldest else NEVER
        for window in self._windows.values():
            self._pools.touch(window.pool)
            waiting = window.tasks.values()
            window.priority = min([each.priority for each in waiting], default=NEVER)
            may_probe = not window.lots and window.probe_at <= mono
            if may_probe and (won := [each for each in waiting if not each.is_unbid]):
                self._ask_again(min(won, key=lambda each: each.asked_at))
            for bidding in waiting:
                if bidding.ask_at <= mono:
                    self._ask_again(bidding)
                if bidding.ask_at < NEVER:
                    self._review_by(bidding.ask_at)

    def _review(self, lined: list[_Bidding], behind: list[_Bidding], now: Now) -> None:
        """Rank the oldest tasks as if they came anew, and each of `behind` as if it came last."""
        for bidding in lined:
            _leave_count(bidding)
        rest = {winner: winner.lined for winner in filter(None, map(_winner_of, lined))}
        for winner in rest:
            winner.lined = {}
        joined: set[tuple[Bidder, int, str]] = set()
        for bidding in sorted(lined, key=lambda each: -each.priority):
            task, before = bidding.task, _winner_of(bidding)
            self._rank(bidding, now, is_counted=False)
            if (after := _winner_of(bidding)) is None:
                self._ask_again(bidding)
                continue
            lane = (after, bidding.priority, task.envelope.submitter)
            if after is not before:
                joined.add(lane)
            elif lane in joined:  # An older task has come from another line, and goes first.
                after.line.purge((task,))
                _line_up(task, after)
        for winner, counts in rest.items():
            for priority, count in counts.items():
                winner.lined[priority] = winner.lined.get(priority, 0) + count
        for bidding in behind:
            _leave_count(bidding)
            self._rank(bidding, now, is_counted=False)
            if bidding.ranking.winner is None:
                self._ask_again(bidding)

    def check(self) -> None:
        """Assert that each task being bid for is in no queue, and awaits one bidder at most."""
        lined: dict[Bidder, int] = {}
        for task, bidding in self._waiting.items():
            is_aside = task.state == ACCEPTED and task.is_aside and task not in self._gate.held
            assert is_aside or task in self._gate.stirred, "quoted-aside: it has moved on"
            if (winner := _winner_of(bidding)) is not None:
                lined[winner] = lined.get(winner, 0) + 1
            elif not (bidding.is_asking or bidding in bidding.window.to_ask):
                assert max(bidding.ask_at, self.due) < NEVER, "quoted-aside: it is forgotten"
        for bidder, count in lined.items():
            assert count == len(bidder.line) == sum(bidder.lined.values()), "quoted-aside: lines"


def _is_beyond_vote(bidding: _Bidding) -> bool:
    """Return whether all bids for a kept call are over its budget or the voting time."""
    bids = [bid for bid in bidding.ranking.bids if bid.score >= 0]
    return all(is_beyond_vote(bidding.task, it.expected_usd, it.expected_us) for it in bids)


def _winner_of(bidding: _Bidding) -> Bidder | None:
    return None if bidding.ranking.winner is None else bidding.ranking.winner[0]


def _leave_count(bidding: _Bidding) -> None:
    """Stop counting a task among those that its winner has to run first."""
    winner = _winner_of(bidding)
    if winner is not None and (left := winner.lined.pop(bidding.priority) - 1):
        winner.lined[bidding.priority] = left


def _drop_abstentions(bidding: _Bidding) -> None:
    """Keep only as many free abstentions as an award can list, now that the task has a bid."""
    room = NEVER if bidding.task.steps else BIDS_LIMIT  # A run has to know if its agent is there.
    before, bidding.quotes = bidding.quotes, 0
    for peer, quotes in bidding.answers.items():
        if isinstance(quotes, tuple) and len(quotes) > room:
            idle = [it for it in quotes if it.answer == "abstained" and it.spent is None]
            others = [it for it in quotes if it.answer != "abstained" or it.spent is not None]
            bidding.answers[peer] = (*others, *idle[:room])
        bidding.quotes += len(_quotes_in(bidding.answers[peer]))
    bidding.window.quotes += bidding.quotes - before
    bids, most = bidding.ranking.bids, bidding.quotes
    bidding.ranking = bidding.ranking._replace(bids=bids[: max(most, BIDS_LIMIT)])


def _line_up(task: Task, winner: Bidder) -> None:
    (winner.line.push_front if task.is_resuming else winner.line.push)(task)


def _quotes_in(answer: tuple[Quote, ...] | str | None) -> tuple[Quote, ...]:
    return answer if isinstance(answer, tuple) else ()


def _next_attempt(task: Task) -> tuple[str, str, int, int]:
    return task.id, task.pool.version, task.redriven_wall or task.accepted_wall, task.attempts
