"""The central routers that the market is compared with. Each is told of the outage at no cost."""

import random
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from math import log, sqrt
from statistics import fmean

from tests.benchmarks.market.answers import MODELS
from tests.benchmarks.market.trial import CONFIDENCE, LARGEST, TASKS, USD_PER_ERROR, Routing, Trial

Estimate = Callable[[float, float, int, random.Random], float]
"""From an arm's right and wrong answers and the scores of all arms, its chance of being right."""


def largest(trial: Trial) -> Routing:
    """Use the largest model, and during its outage the other general one."""
    return [LARGEST if LARGEST in trial.available(at) else "t5-small" for at in range(TASKS)]


def round_robin(trial: Trial) -> Routing:
    """Use the agents in turn."""
    return [trial.available(at)[at % len(trial.available(at))] for at in range(TASKS)]


def hindsight(trial: Trial) -> Routing:
    """Give each kind to the available agent that is best at it over the whole trial."""
    losses: dict[str, dict[str, float]] = defaultdict(lambda: dict.fromkeys(MODELS, 0.0))
    for at, task in enumerate(trial.tasks):
        for agent in MODELS:
            losses[task.kind][agent] += trial.loss(agent, at)
    return [
        min(trial.available(at), key=losses[task.kind].__getitem__)
        for at, task in enumerate(trial.tasks)
    ]


def bandit(estimate: Estimate, prior: float, trial: Trial) -> Routing:
    """Run one bandit for each kind, which knows the prices. A claim counts as `prior` scores."""
    rng, routing = random.Random(f"bandit {trial.seed}"), Routing()
    scores: dict[str, dict[str, list[bool]]] = defaultdict(lambda: defaultdict(list))
    for at, task in enumerate(trial.tasks):
        if (due := trial.feedback_due(at)) is not None:
            scores[trial.tasks[due].kind][routing[due]].append(trial.is_right(routing[due], due))
        arms, losses = scores[task.kind], {}
        count = sum(map(len, arms.values()))
        for agent in trial.available(at):
            right = sum(arms[agent]) + prior * CONFIDENCE
            chance = estimate(right, len(arms[agent]) + prior - right, count, rng)
            losses[agent] = trial.prices[agent, task.kind] + USD_PER_ERROR * (1 - chance)
        routing.append(min(losses, key=losses.__getitem__))
    return routing


def _thompson(right: float, wrong: float, _: int, rng: random.Random) -> float:
    return rng.betavariate(right, wrong)


def _ucb(width: float, right: float, wrong: float, count: int, _: random.Random) -> float:
    return right / (right + wrong) + width * sqrt(log(1 + count) / (right + wrong))


ESTIMATES: dict[str, Estimate] = {
    "Thompson sampling": _thompson,
    **{f"UCB of width {width}": partial(_ucb, width) for width in (0, 0.1, 0.2, 0.4, 0.8)},
}
BANDITS = {
    f"{name}, with a prior of {prior} scores": partial(bandit, estimate, prior)
    for name, estimate in ESTIMATES.items()
    for prior in (0.5, 1, 2, 4)
}


def best_bandit(tuning: list[Trial]) -> str:
    """Return the name of the bandit that does best in these trials."""

    def loss(name: str) -> float:
        return fmean(trial.totals(BANDITS[name](trial)).total_usd for trial in tuning)

    return min(BANDITS, key=loss)
