"""Scores the specialists' results as their callers would, and checks what the records make of it.

Each score is sent twice, at any peers. Some are corrected, after which a late copy of the first
request comes again.

Invariants:
    scored-once: the records count no more scores than sources have given, and while nothing goes
        wrong they count exactly the latest value of each.
    records-last: a score that was acknowledged a while before any fault is never lost.
    records-agree: in the end all peers have the same totals.
"""

import random
from functools import partial

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.scores import MILLION
from protocols.tasks.commands import AskAboutRun
from protocols.tasks.events import RunAnswered, TasksSettled
from protocols.tasks.messages import DONE, FeedbackWanted
from simulations.workloads import quotes
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

FIRST_REQUEST = 1 << 51
PROMPT_NS = 200 * MILLISECOND_NS
"""A request that is answered within this time has not outlasted a leader."""
CALM_NS, SETTLE_NS = SECOND_NS, 20 * SECOND_NS


class ScoresCountOnce:
    """Follows the tasks of `workloads/quotes.py`, of which `share` are scored."""

    def __init__(self, share: float, seed: int) -> None:
        self.hears = (quotes.Advised, TasksSettled, RunAnswered) if share else ()
        self._share = share
        self._rng = random.Random(f"feedback {seed}")
        self._agents: dict[str, str] = {}
        self._latest: dict[str, int] = {}
        """The last value that each scored task is given."""
        self._asked: dict[int, tuple[FeedbackWanted, int, list[int]]] = {}
        self._sent: set[tuple[str, int]] = set()
        self._certain: set[tuple[str, int]] = set()
        self._number = FIRST_REQUEST

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Score a result, or note that a score was acknowledged."""
        match event:
            case quotes.Advised(task, agent):
                self._agents[task] = agent
            case TasksSettled():
                for end in event.settled:
                    agent = self._agents.pop(end.task, "") if end.state == DONE else ""
                    if agent and end.task not in self._latest and self._rng.random() < self._share:
                        self._plan(world, end.task, MILLION * (agent != "braggart"))
            case RunAnswered(request, answer) if request in self._asked:
                wanted, since, starts = self._asked.pop(request)
                if answer is not None and not answer.refusal and world.now - since < PROMPT_NS:
                    world.after(CALM_NS, partial(self._confirm, world, wanted, starts))

    def _plan(self, world: World, task: str, value: int) -> None:
        first = FeedbackWanted(0, task, by="caller", value=value)
        requests = [first, first]
        if self._rng.random() < 0.4:
            requests += [msgspec.structs.replace(first, value=MILLION // 2, changes=1), first]
        self._latest[task] = requests[-2].value
        for at, wanted in enumerate(requests):
            delay_ns = (500 * at + self._rng.randrange(1, 200)) * MILLISECOND_NS
            world.after(delay_ns, partial(self._ask, world, wanted))

    def _ask(self, world: World, wanted: FeedbackWanted) -> None:
        if not (homes := world.homes):
            return
        self._number += 1
        if (wanted.task, wanted.changes) not in self._sent:
            self._sent.add((wanted.task, wanted.changes))
            self._asked[self._number] = (wanted, world.now, _starts(world))
        self._rng.choice(homes).submit(AskAboutRun(self._number, wanted))

    def _confirm(self, world: World, wanted: FeedbackWanted, starts: list[int]) -> None:
        if starts == _starts(world):
            world.coverage["a score is corrected" if wanted.changes else "a result is scored"] += 1
            self._certain.add((wanted.task, wanted.changes))

    def finish(self, world: World) -> None:
        """Check the invariants, once the last shares have spread."""
        if not self._latest:
            return
        world.run(SETTLE_NS)
        totals = {_totals(peer) for peer in world.homes}
        if len(totals) > 1:
            raise Violation(f"records-agree: peers count {sorted(totals)}")
        _, scores, score_sum = totals.pop()
        given = sum(not changes for _, changes in self._sent)
        if scores > given:
            raise Violation(f"scored-once: {scores} scores are counted, of {given}")
        if scores < (least := sum(not changes for _, changes in self._certain)):
            raise Violation(f"records-last: {scores} scores are left of at least {least}")
        doubtful = len({task for task, _ in self._sent - self._certain})
        if abs(score_sum - sum(self._latest.values()) / MILLION) > doubtful + 0.01:
            raise Violation(f"scored-once: the scores add up to {score_sum}")


def _starts(world: World) -> list[int]:
    """Return numbers of which one changes whenever a peer stops or starts."""
    return [2 * peer.starts + peer.is_running for peer in world.peers]


def _totals(peer: SimulatedPeer) -> tuple[float, float, float]:
    assert peer.core is not None, "it is running"
    views, _ = peer.core.tasks.records(quotes.SKILL, "", 1024, peer.clock())
    rows = [(it.totals.wins, it.totals.scores, it.totals.score_sum) for it in views]
    wins, scores, score_sum = [round(sum(each), 3) for each in zip((0, 0, 0), *rows, strict=True)]
    return wins, scores, score_sum
