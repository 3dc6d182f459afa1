"""Checks lots for single tasks by what hosts were asked and ran, and what clients are shown.

Invariants:
    quoted-first: an agent runs only tasks that it has bid for, within their callers' limits.
    best-quote-wins: an award shows the prices that were really quoted, and its winner has the best
        score of those that have not failed at the task. Agents that have earned less than a
        third of their claims, or are too slow for the task's deadline, come after all others.
        An error is taken to cost at most 50 times the winner's price.
    quotes-are-kept: a running peer does not ask an agent again that has answered for a task.
    quotes-see-named-inputs: an invitation has only the inputs that quote handlers name.
    no-bidder-is-true: a task ends as NoBidder only if no agent would have run it.
"""

from math import inf

import msgspec

from protocols.auction.messages import InviteQuotes
from protocols.quotes import agent_of
from protocols.tasks.awards import NO_BIDDER, Award, ScoredBid, decoded_award
from protocols.tasks.events import AttemptsStarted, AttemptView, RunQuote, StopQuote, TasksSettled
from protocols.tasks.placement.ranking import TOO_SLOW
from simulations.workloads import quotes
from simulations.world.observations import Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

Asking = tuple[str, int, str, str]
"""A peer, its process, a task and an agent."""


class BestQuotesWin:
    """Follows the tasks of `workloads/quotes.py`."""

    hears = (
        RunQuote, StopQuote, quotes.Quoted, quotes.Advised, InviteQuotes, AttemptsStarted,
        TasksSettled,
    )  # fmt: skip

    def __init__(self) -> None:
        self._indexes: dict[str, int] = {}
        self._asked: dict[Asking, RunQuote] = {}
        self._answered: set[Asking] = set()
        self._stopped: set[tuple[str, int, int]] = set()
        self._quoted: set[tuple[str, str, str]] = set()

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Note or check what a host or a client has seen."""
        match event:
            case RunQuote():
                self._asks(peer, event)
            case StopQuote():
                self._stopped.add((peer.name, peer.starts, event.number))
            case quotes.Quoted():
                self._answered.add((peer.name, peer.starts, event.task, event.agent))
                self._quoted.add((peer.name, event.task, event.agent))
            case quotes.Advised(task, agent, index):
                if (peer.name, task, agent) not in self._quoted or not quotes.may_run(agent, index):
                    raise Violation(f"quoted-first: {agent} at {peer.name} runs {task}")
            case Sent(message=InviteQuotes(request=request)) if b"private" in request.inputs:
                raise Violation(f"quotes-see-named-inputs: {peer.name} sends all of {request.task}")
            case AttemptsStarted(skill=quotes.SKILL) if peer.core is not None:
                for key in event.attempts:
                    if (view := peer.core.tasks.view(key.task)) is not None and view.history:
                        held = peer.core.tasks._leader.queries.read(key.task)  # noqa: SLF001
                        assert held is not None, "it has a view"
                        self._awarded(world, key.task, view.history, held.expires_wall)
            case TasksSettled():
                for end in event.settled:
                    if end.error_kind == NO_BIDDER:
                        self._unwanted(world, end.task)

    def _asks(self, peer: SimulatedPeer, run: RunQuote) -> None:
        task = run.request.task
        if run.request.skill == quotes.SKILL:
            self._indexes[task] = msgspec.msgpack.decode(run.request.inputs)["index"]
        asking = (peer.name, peer.starts, task, agent_of(run.group))
        last = self._asked.get(asking)
        if last is not None and asking in self._answered:
            was_in_time = (*asking[:2], last.number) not in self._stopped
            if was_in_time and last.request.since_wall_ns == run.request.since_wall_ns:
                raise Violation(f"quotes-are-kept: {peer.name} asks {asking[3]} again for {task}")
        self._asked[asking] = run
        self._answered.discard(asking)

    def _awarded(
        self, world: World, task: str, history: tuple[AttemptView, ...], deadline_ns: int
    ) -> None:
        awards = [decoded_award(attempt.award) for attempt in history]
        if awards[-1] is None:
            raise Violation(f"best-quote-wins: the attempt at {task} has no award")
        index, winner = self._indexes[task], awards[-1].bids[0]
        priced = [bid for bid in awards[-1].bids if bid.score >= 0]
        for bid in priced:
            real = quotes.cost_of(bid.agent, index)
            if real is None or round(real * 1e6) != bid.cost:
                raise Violation(f"best-quote-wins: {bid.name} did not ask that price for {task}")
        own_us = _duration_us(winner) + winner.cost
        if any(bid.error_us > 50 * (own_us if winner.cost else own_us + 2e6) + 1 for bid in priced):
            raise Violation(f"best-quote-wins: a dearer bid sets the cost of an error at {task}")
        world.coverage["a busy agent wins"] += bool(winner.delay_us)
        slow_us = _least_slow_us(task, awards[-1], deadline_ns)
        if None in awards:
            return
        tried = {it.bids[0].agent: history[at].status for at, it in enumerate(awards[:-1]) if it}
        for rival in priced[1:]:
            if rival.agent in tried or not quotes.may_run(rival.agent, index):
                continue
            is_better = _place(rival, slow_us, margin=1.001) < _place(winner, slow_us)
            if tried.get(winner.agent) == "failed" or is_better:
                raise Violation(f"best-quote-wins: {task} goes to {winner.name}, not {rival.name}")
        world.coverage["a task goes to the next best bid"] += bool(tried.keys() - {winner.agent})

    def _unwanted(self, world: World, task: str) -> None:
        if task not in self._indexes:
            return
        world.coverage["nobody bids for a task"] += 1
        hosts = [at for at, peer in enumerate(world.peers) if peer.starts and not peer.is_gone]
        for agent in [agent for at in hosts for agent in quotes.agents_at(at)]:
            if quotes.may_run(agent, self._indexes[task]):
                raise Violation(f"no-bidder-is-true: {agent} would have run {task}")

    def finish(self, world: World) -> None:
        """Do nothing, because other checkers see to it that all tasks end."""


def _duration_us(bid: ScoredBid) -> float:
    return bid.expected_us * bid.multiplier / 1e6


def _least_slow_us(task: str, award: Award, deadline_ns: int) -> float:
    """Return the duration from which on a bid was too slow, whenever in its lot it was ranked."""
    most_us, least_us = (
        (deadline_ns - at) / 1000 if deadline_ns else inf
        for at in (award.opened_wall_ns, award.cleared_wall_ns)
    )
    slow = [bid for bid in award.bids if bid.outcome == TOO_SLOW]
    for bid in slow:
        if _duration_us(bid) <= least_us:
            raise Violation(f"best-quote-wins: {bid.name} is not too slow for {task}")
    return min([most_us + 1, *map(_duration_us, slow)])


def _place(bid: ScoredBid, slow_us: float, margin: float = 1.0) -> tuple[bool, float]:
    price = _duration_us(bid) + bid.delay_us + bid.cost
    score = price / max(0.01, bid.confidence * bid.correction / 1e12)
    if bid.is_error_assumed:
        answers = 1 - bid.failing / 1e6
        right = min(1.0, bid.confidence * bid.correction / 1e12 / max(1e-6, answers))
        score = price / max(0.01, answers) + (1 - right) * bid.error_us
    return bid.correction < 333_333 or _duration_us(bid) >= slow_us, score * margin
