"""What a correct answer costs under quotes, and under three other ways to place tasks.

Five agents differ in cost and skill, and one of them claims far more confidence than it earns. Each
attempt is paid for. A wrong answer is noticed, so its question is tried again until it is right.
The real handlers run on the production core, one agent at each peer.
"""

from collections.abc import Iterator

import msgspec

from simulations.handlers.market_trial import POLICIES, SPECIALISTS, Trial


class Row(msgspec.Struct, frozen=True):
    """The cost and the attempts per correct answer, and the overclaimer's share of the attempts."""

    policy: str
    questions: int
    cost: float
    over_dispatcher: float
    attempts: float
    overclaimer_share: float


def rows(questions: int, policies: tuple[str, ...] = POLICIES, seed: int = 1) -> Iterator[Row]:
    """Yield a row for each policy. The first one is the yardstick."""
    least = 0.0
    for policy in policies:
        tries = Trial(policy, seed).run(questions)
        cost = sum(SPECIALISTS[name].cost * times for name, times in tries.items()) / questions
        least = least or cost
        figures = (
            cost,
            cost / least,
            tries.total() / questions,
            tries["overclaimer"] / tries.total(),
        )
        yield Row(policy, questions, *[round(figure, 3) for figure in figures])
