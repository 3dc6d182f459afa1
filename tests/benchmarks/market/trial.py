"""What every router meets: the same tasks in the same order, feedback, an outage and a newcomer."""

import random
from statistics import fmean
from typing import NamedTuple

from tests.benchmarks.market.answers import MODELS, Answer
from tests.benchmarks.market.labelled import Labelled

USD_PER_SECOND, USD_PER_ERROR = 0.01, 0.02
"""The prices of a second of one core and of a wrong answer. They were fixed before any result."""
CONFIDENCE = 0.8
"""What every agent claims for every task."""
TASKS = 600
SCORED_ONE_IN, SCORED_AFTER = 5, 10
"""How many results get feedback, and after how many further tasks."""
LARGEST, NEWCOMER = "t5-base", "bert-questions"
HALF_WAY, OUTAGE_TASKS = TASKS // 2, 60

Answers = dict[tuple[str, str], Answer]
Routing = list[str]
"""The agent that has answered each task of a trial."""


class Totals(NamedTuple):
    """Means over the tasks of a trial."""

    accuracy: float
    usd: float
    total_usd: float


class Trial:
    """One order of some tasks. Fewer than `TASKS` of them are repeated.

    Attributes:
        prices: By agent and kind, the mean cost of the tuning tasks, which agents quote.
        scored: The positions of the tasks that get feedback.
    """

    def __init__(
        self, tasks: list[Labelled], tuning: list[Labelled], answers: Answers, seed: int
    ) -> None:
        rng, self.seed, self._answers = random.Random(seed), seed, answers
        rounds = range(-(-TASKS // len(tasks)))
        self.tasks = [task for _ in rounds for task in rng.sample(tasks, len(tasks))][:TASKS]
        self.scored = set(rng.sample(range(TASKS), TASKS // SCORED_ONE_IN))
        self.prices = {
            (agent, kind): fmean(self._usd(agent, task) for task in tuning if task.kind == kind)
            for agent in MODELS
            for kind in sorted({task.kind for task in tuning})
        }
        self._is_right = {
            (agent, task.id): task.is_right(answers[agent, task.id].text)
            for agent in MODELS
            for task in tasks
        }

    def _usd(self, agent: str, task: Labelled) -> float:
        return self._answers[agent, task.id].seconds * USD_PER_SECOND

    def usd(self, agent: str, at: int) -> float:
        """Return what an agent's answer to the task at a position costs."""
        return self._usd(agent, self.tasks[at])

    def is_right(self, agent: str, at: int) -> bool:
        """Return whether that answer is right."""
        return self._is_right[agent, self.tasks[at].id]

    def loss(self, agent: str, at: int) -> float:
        """Return its cost plus the price of its error."""
        return self.usd(agent, at) + USD_PER_ERROR * (not self.is_right(agent, at))

    def available(self, at: int) -> list[str]:
        """Return the agents that can answer the task at a position."""
        is_down = HALF_WAY <= at < HALF_WAY + OUTAGE_TASKS
        absent = NEWCOMER if at < HALF_WAY else LARGEST if is_down else ""
        return [agent for agent in MODELS if agent != absent]

    def feedback_due(self, at: int) -> int | None:
        """Return the position of the task whose score arrives before the one at this position."""
        return at - SCORED_AFTER if at - SCORED_AFTER in self.scored else None

    def totals(self, routing: Routing) -> Totals:
        """Judge a routing."""
        measures = (self.is_right, self.usd, self.loss)
        return Totals(*(fmean(map(measure, routing, range(TASKS))) for measure in measures))
