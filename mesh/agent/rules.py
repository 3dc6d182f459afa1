"""Decision rules that an agent applies to its own data, without coordinating with others.

Each rule depends only on its arguments: it sends no message and stores nothing. A handler can apply
it to values from the blackboard or to results of other skills, and a test can call it directly.
"""

import random
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Generic, TypeVar

import msgspec

from mesh.agent.context import counting
from mesh.agent.current import current_context

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)


def least_loaded(loads: Mapping[K, float], rng: random.Random, draws: int = 2) -> K:
    """Picks a few candidates at random, and returns the one with the lowest load.

    Comparing two balances the load almost as well as comparing all. It also keeps agents that see
    the same stale loads at the same time from all choosing the same candidate.

    Args:
        loads: The load of each candidate, in any unit.
        rng: The random number generator that picks the candidates.
        draws: The number of candidates to compare.

    Raises:
        ValueError: `loads` is empty, or `draws` is below 1.
    """
    if not loads or draws < 1:
        raise ValueError("loads must not be empty, and draws must be at least 1")
    drawn = rng.sample(list(loads), min(draws, len(loads)))
    return min(drawn, key=lambda each: loads[each])


def follow_marks(marks: Mapping[K, float], rng: random.Random, *, explore: float = 0.05) -> K:
    """Picks a random candidate, with a probability that is proportional to its mark.

    A mark is the strength of a pheromone, which is a score on the blackboard that decays over time.

    Args:
        marks: The mark of each candidate, which must not be negative.
        rng: The random number generator that makes the choice.
        explore: The probability of ignoring the marks and choosing uniformly, so that better
            candidates can be discovered.

    Raises:
        ValueError: `marks` is empty, or a mark is negative.
    """
    if not marks:
        raise ValueError("marks must not be empty")
    if min(marks.values()) < 0:
        raise ValueError("a mark (the strength of a pheromone) must not be below 0")
    each = list(marks)
    if not any(marks.values()) or rng.random() < explore:
        return rng.choice(each)
    return rng.choices(each, weights=list(marks.values()))[0]


def same_answer(one: object, other: object) -> bool:
    """Returns whether two values are the same answer, as `Context.tally` counts them.

    Raises:
        TypeError: A value could not be the result of a skill.
    """
    ctx = current_context()
    first, second = counting.keys_among([one, other], lambda it: ctx is None or ctx._follows(it))  # noqa: SLF001
    return first == second


class Merged(msgspec.Struct, Generic[K, T], frozen=True):
    """The result of `merge`: the keys whose values agree, and the keys whose values conflict.

    Attributes:
        agreed: The value of each key for which all given values agree.
        conflicts: The distinct values of each other key, in the order of their first appearance.
    """

    agreed: dict[K, T]
    conflicts: dict[K, list[T]]


def merge(
    said: Iterable[tuple[K, T]], *, same: Callable[[T, T], bool] | None = None
) -> Merged[K, T]:
    """Groups values by key, and separates the keys whose values agree from those that conflict.

    Conflicts are only reported. They are not resolved.

    Args:
        said: The ``(key, value)`` pairs to merge. A key may occur several times.
        same: A function that says whether two values agree. The default is equality. Pass
            `same_answer` to compare them as votes do.
    """
    by_key: dict[K, list[T]] = {}
    for key, value in said:
        values = by_key.setdefault(key, [])
        if not any(value == other if same is None else same(value, other) for other in values):
            values.append(value)
    agreed = {key: values[0] for key, values in by_key.items() if len(values) == 1}
    conflicts = {key: values for key, values in by_key.items() if len(values) > 1}
    return Merged(agreed, conflicts)


class Sorted(msgspec.Struct, Generic[T], frozen=True):
    """The result of `escalate_below`: values that are split by their confidence.

    Attributes:
        sure: The values whose confidence reaches the threshold.
        unsure: The other values, which somebody has to review.
    """

    sure: list[T]
    unsure: list[T]


def escalate_below(
    threshold: float, values: Iterable[T], confidence: Callable[[T], float | None]
) -> Sorted[T]:
    """Splits values into those that are confident enough and those that need a review.

    Args:
        threshold: The lowest confidence that counts as sure, from 0 to 1.
        values: The values to split.
        confidence: A function that returns a value's confidence. None and NaN count as unsure.
    """
    sure: list[T] = []
    unsure: list[T] = []
    for value in values:
        found = confidence(value)
        (sure if found is not None and found >= threshold else unsure).append(value)
    return Sorted(sure, unsure)
