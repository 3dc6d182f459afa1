"""Asks this peer's agents for their quotes, and keeps the answers.

A bid or an abstention is kept, so a later lot for the same task costs the agent nothing, even if
another leader opens it. Only the agent's load is read again. See docs/design/market.md#quotes.

A bidder is not told when a task ends. So it forgets an answer that no lot has used for the mesh's
retention, or for `KEPT_LEAST_NS` if that is longer, unless the agent has reported a cost for it.
"""

import heapq
from collections import OrderedDict
from dataclasses import dataclass, field
from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import UNDECODABLE, VOTER_PRINCIPAL, NotAValue, check_value
from mesh.definitions.panel_labels import host_labels, panel_labels
from protocols.errors import Refused
from protocols.machine import MICROSECOND_NS, MILLISECOND_NS, SECOND_NS, Now
from protocols.quotes import (
    QUOTES_PER_PEER_LIMIT,
    REASON_LIMIT,
    TIMED_OUT,
    Load,
    Quote,
    QuoteRequest,
    QuotesAsked,
    QuotesMade,
    agent_of,
    bidder_id,
    is_own,
    labels_of,
    named_inputs,
    share_of,
)
from protocols.signals import Group, Labels, QuoteTerms
from protocols.tasks.bounds import HOLDS_LIMIT, NOTHING, Amounts, plus
from protocols.tasks.commands import HostSkills, KeepStep, QuoteGiven
from protocols.tasks.events import RunQuote, StepAnswered, StopQuote
from protocols.tasks.messages import DONE, QuoteReserved, ReserveForQuote, StepTold
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.worker.jobs import Hosted, HostedKey
from protocols.tasks.worker.step_client import STOPPED
from protocols.tasks.worker.voter_agents import has_agent
from protocols.tasks.worker.worker import Worker
from protocols.wire import encode, fitted

KEPT_LIMIT = 16_384
"""How many answers are kept. The one that was used longest ago is evicted."""
KEPT_LEAST_NS = 600 * SECOND_NS
RUNNING_LIMIT = 8192
STOPPING_NS = 100 * MILLISECOND_NS
"""How long a handler that has timed out has to report what it has spent."""
RETURN_NS = 30 * SECOND_NS
"""An agent that has gone counts as away for this long, because it may only be restarting."""
GONE_LIMIT = 4096


@dataclass(slots=True, eq=False)
class _Answer:
    """One group's latest answer for one task. Its handler is running while there are `lots`."""

    quote: Quote
    since_wall_ns: int = -1
    kept_until: int = 0
    is_stopped: bool = False
    reserved_at: bytes = b""
    """The leader that the running handler has last asked for a reservation."""
    requests: dict[int, KeepStep] = field(default_factory=dict)
    lots: list["_Lot"] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class _Lot:
    name: str
    issuer: bytes
    task: str
    requires: Labels
    answers: dict[HostedKey, _Answer] = field(default_factory=dict)
    awaited: int = 0


class Quoting(TimedPart):
    """Collects and caches the quotes of one peer's agents for the leaders' lots."""

    def __init__(
        self,
        boot: int,
        retention_ns: int,
        worker: Worker,
        outbox: TaskOutbox,
    ) -> None:
        self._kept_ns = max(retention_ns, KEPT_LEAST_NS)
        self._worker = worker
        self._outbox = outbox
        self._labels: Labels = ()
        self._groups: dict[tuple[str, str], dict[Group, QuoteTerms | None]] = {}
        self._gone: dict[HostedKey, int] = {}
        self._kept: OrderedDict[bytes, _Answer] = OrderedDict()
        self._running: dict[int, _Answer] = {}
        self._timeouts: list[tuple[int, int]] = []
        self._number = boot % 2**16 << 36
        """Leaders know calls by their numbers, so another process must not repeat them."""
        self.due = NEVER

    def host(self, command: HostSkills, now: Now) -> None:
        """Replace the groups of agents that are asked for quotes with those in `command`."""
        before, mono = self._groups, now.monotonic_ns
        self._labels = command.labels
        self._groups = {(s.name, s.version): {None: None} if n else {} for s, n in command.skills}
        for each in command.groups:
            self._groups[each.skill, each.version][each.labels] = each.quote
        for skill, groups in before.items():
            if any(groups.values()):
                self._gone |= {(*skill, group): mono + RETURN_NS for group in groups}
        here = {(*skill, agent_of(it)) for skill, groups in self._groups.items() for it in groups}
        gone = [
            (key, until)
            for key, until in self._gone.items()
            if mono < until and (*key[:2], agent_of(key[2])) not in here
        ]
        self._gone = dict(gone[-GONE_LIMIT:])

    def asked(self, asked: QuotesAsked, now: Now) -> None:
        """Get the quotes for a leader's task from each agent here that would be allowed to run it.

        An earlier answer for the same task is used again.
        """
        request, mono = asked.request, now.monotonic_ns
        skill, wanted = (request.skill, request.version), host_labels(request.requires)
        gone = {key[2]: None for key, end in self._gone.items() if key[:2] == skill and mono < end}
        # The host refuses or reports agents beyond the limit, so it cuts only those that are gone.
        groups = [
            (group, terms)
            for group, terms in (self._groups.get(skill, {}) | gone).items()
            if wanted.issubset(labels_of(group, self._labels))
            if not request.requires or self._worker.agents.fits((*skill, group), request.requires)
        ][:QUOTES_PER_PEER_LIMIT]
        if request.principal == VOTER_PRINCIPAL and any(is_own(group) for group, _ in groups):
            fitting = self._worker.fitting(*skill, request.requires)  # See `voter_jobs.py`.
            barred = {each.group for each in fitting if each.is_restricted}
            groups = [
                (group, terms)
                for group, terms in groups
                if is_own(group) or not (request.is_kept or group in barred)
            ]
        try:
            check_value(msgspec.Raw(request.inputs))
        except NotAValue:
            groups = []
        lot = _Lot(asked.lot, asked.issuer, request.task, request.requires)
        for group, terms in groups:
            key = (*skill, group)
            answer = _Answer(Quote(bidder_id(group), fitted(agent_of(group)), "bid"))
            if terms is not None and group is not None:
                inputs = named_inputs(request.inputs, terms.inputs)
                answer = self._recall((key, request.task, request.principal, inputs), answer, mono)
                if answer.lots or self._must_ask(key, answer, request):
                    if not answer.lots:
                        budget = share_of(request.budget, len(groups))
                        own = replace(request, inputs=inputs, budget=budget)
                        self._run(answer, group, own, terms.timeout_ms, mono)
                    answer.lots.append(lot)
                    lot.awaited += 1
            lot.answers[key] = answer
        if not lot.awaited:
            self._tell(lot, mono)

    def _recall(self, about: tuple[object, ...], new: _Answer, now: int) -> _Answer:
        digest = blake2b(encode(about), digest_size=16).digest()
        answer = self._kept[digest] = self._kept.pop(digest, new)
        answer.kept_until = now + self._kept_ns
        if len(self._kept) > KEPT_LIMIT:
            self._kept.popitem(last=False)
        while (oldest := next(iter(self._kept.values()))).kept_until < now:
            digest, _ = self._kept.popitem(last=False)
            if oldest.lots or oldest.quote.spent not in (None, NOTHING):
                self._kept[digest], oldest.kept_until = oldest, answer.kept_until
        return answer

    def _must_ask(self, key: HostedKey, answer: _Answer, request: QuoteRequest) -> bool:
        is_current = answer.since_wall_ns == request.since_wall_ns
        if is_current and answer.quote.answer in ("bid", "abstained"):
            return False
        answer.quote = replace(answer.quote, answer="silent", reason="it could not be asked")
        return len(self._running) < RUNNING_LIMIT and self._worker.able(key) is not None

    def _run(
        self, answer: _Answer, group: Labels, request: QuoteRequest, timeout_ms: int, now: int
    ) -> None:
        self._number += 1
        self._running[self._number] = answer
        answer.since_wall_ns, answer.is_stopped = request.since_wall_ns, False
        reason = f"{TIMED_OUT} {timeout_ms / 1000:g} s"
        answer.quote = replace(answer.quote, reason=reason)
        heapq.heappush(self._timeouts, (now + timeout_ms * MILLISECOND_NS, self._number))
        self.due = self._timeouts[0][0]
        self._outbox.perform(RunQuote(self._number, group, request, timeout_ms))

    def reserve(self, command: KeepStep) -> None:
        """Ask a task's leader to reserve part of the task's budget for a quote handler.

        The handler's own timeout also covers a lost request.

        Raises:
            Refused: The handler is not running, or the request is invalid.
        """
        answer = self._running.get(-command.attempt)
        if answer is None or len(answer.requests) >= HOLDS_LIMIT:
            raise Refused(STOPPED, "the quote has timed out, or has too many reservations")
        try:
            most = msgspec.msgpack.decode(command.step.body, type=Amounts)
        except UNDECODABLE as error:
            raise Refused("InvalidStep", f"a quote can only reserve amounts: {error}") from None
        lot = answer.lots[-1]
        answer.requests[command.request], answer.reserved_at = command, lot.issuer
        self._outbox.send(
            lot.issuer, ReserveForQuote(lot.task, -command.attempt, command.request, most)
        )

    def reserved(self, link: bytes, told: QuoteReserved) -> None:
        """Give a handler the leader's answer to its reservation."""
        answer = self._running.get(told.call)
        if answer is None or link != answer.reserved_at or told.request not in answer.requests:
            return
        step = answer.requests.pop(told.request).step
        granted = None if told.refusal else StepTold(step.place, step.kind, step.label, DONE)
        self._outbox.emit(StepAnswered(told.request, granted, told.refusal, told.message))

    def given(self, given: QuoteGiven, now: Now) -> None:
        """Cache an agent's quote, and answer each lot for which it was the last one awaited."""
        answer = self._running.pop(given.number, None)
        if answer is None:
            return
        quote = answer.quote
        reason = given.reason or (quote.reason if given.answer == "silent" else "")
        spent = quote.spent if given.spent is None else plus(quote.spent or NOTHING, given.spent)
        call = None if given.spent is None else (given.number, given.spent)
        answer.quote = Quote(
            quote.bidder, quote.agent, given.answer, reason, *given.price, spent, last_call=call,
            usd=given.usd, category=given.category,
        )  # fmt: skip
        if answer.reserved_at and given.spent is not None:  # Other handlers may wait for the rest.
            ended = ReserveForQuote(answer.lots[-1].task, given.number, 0, given.spent)
            self._outbox.send(answer.reserved_at, ended)
        for request in answer.requests:
            self._outbox.emit(StepAnswered(request, None, STOPPED, "the quote has ended"))
        lots, answer.lots, answer.requests, answer.reserved_at = answer.lots, [], {}, b""
        for lot in lots:
            lot.awaited -= 1
            if not lot.awaited:
                self._tell(lot, now.monotonic_ns)
        self._time()

    def wake(self, now: Now) -> None:
        """Stop the handlers whose time is up, and go on without them."""
        while self.due <= now.monotonic_ns:
            number = heapq.heappop(self._timeouts)[1]
            answer = self._running[number]
            if answer.is_stopped:
                self.given(QuoteGiven(number, "silent"), now)
            else:
                answer.is_stopped = True
                self._outbox.perform(StopQuote(number))
                heapq.heappush(self._timeouts, (now.monotonic_ns + STOPPING_NS, number))
                self._time()

    def _time(self) -> None:
        while self._timeouts and self._timeouts[0][1] not in self._running:
            heapq.heappop(self._timeouts)
        self.due = self._timeouts[0][0] if self._timeouts else NEVER

    def _tell(self, lot: _Lot, now: int) -> None:
        quotes: list[tuple[Group, Quote]] = []
        for key, answer in lot.answers.items():
            quote = answer.quote
            if (hosted := self._worker.able(key)) is not None:
                quote = replace(quote, load=_load_of(hosted, lot.issuer, now))
            elif quote.answer != "abstained":
                quote = replace(quote, answer="silent", reason="it is away or unhealthy")
            if panel_labels(lot.requires) and not agent_of(key[2]):
                quotes += [(key[2], it) for it in self._by_agent(key, quote, lot.requires)]
            else:
                quotes.append((key[2], quote))
        if quotes[1:]:
            quotes = self._for_voter(lot, quotes)
        self._outbox.emit(QuotesMade(lot.name, tuple(quotes[:QUOTES_PER_PEER_LIMIT])))

    def _by_agent(self, key: HostedKey, quote: Quote, requires: Labels) -> list[Quote]:
        """Return a quote for each agent of a group without quote handlers, as a panel needs it."""
        away = replace(quote, answer="silent", reason="it is away or unhealthy")
        agents = sorted(self._worker.agents.fitting(key, requires), key=lambda it: it.slots)
        by_name = {fitted(it.name): quote if it.slots else away for it in agents}
        return [replace(by_name[name], agent=name) for name in sorted(by_name)]

    def _for_voter(self, lot: _Lot, quotes: list[tuple[Group, Quote]]) -> list[tuple[Group, Quote]]:
        """Withdraw the bids for a voter's task, except those of the agent that is to answer."""
        able = {key[2]: it for key in lot.answers if (it := self._worker.able(key)) is not None}
        bidding = [group for group, quote in quotes if quote.answer == "bid"]
        if (chosen := self._worker.voters.choose(lot.task, able.values(), bidding)) is None:
            return quotes
        reason = f"this elector's voter is {chosen.name}"[:REASON_LIMIT]
        return [
            (group, replace(quote, answer="abstained", reason=reason))
            if group in bidding and not has_agent(able[group], chosen)
            else (group, quote)
            for group, quote in quotes
        ]


def _load_of(hosted: Hosted, leader: bytes, now: int) -> Load:
    own = hosted.direct_from.get(leader, 0)
    # Parked jobs take no slot. They are assumed to be spread evenly over the leaders.
    others = hosted.queued * (hosted.held - own) // max(1, hosted.held)
    share = hosted.slots // (len(hosted.direct_from) + (not own))
    full_ns = now - hosted.handed_at if hosted.running >= hosted.slots else 0
    return Load(hosted.slots, others, share, int(hosted.mean_us), full_ns // MICROSECOND_NS)
