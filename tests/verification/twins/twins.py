"""Schedules in which one elector runs twice and the network is cut in each round."""

import itertools
import random
from collections.abc import Iterator, Sequence

from tests.support.protocols.voting_arena import Arena, Place

TWIN = 3
"""The elector that runs twice: places 3 and 4."""
Cut = tuple[int, ...]
"""For each place the number of its side."""


def cuts(places: int = 5) -> Iterator[Cut]:
    """All ways to cut a network: 52 for five places."""

    def longer(cut: Cut) -> Iterator[Cut]:
        if len(cut) == places:
            yield cut
            return
        for side in range(max(cut, default=-1) + 2):
            yield from longer((*cut, side))

    return longer(())


CUTS = tuple(cuts())
Round = tuple[int, Cut]
ROUNDS: tuple[Round, ...] = tuple(itertools.product(range(4), CUTS))


def play(rounds: Sequence[Round]) -> Arena:
    """Plays a scenario to its end."""
    arena = Arena(4, order=[leader for leader, _ in rounds] + [0, 1, 2, 3], twins=[TWIN])
    places = {id(place): number for number, place in enumerate(arena.places)}

    def passes(sender: Place, receiver: Place) -> bool:
        view = sender.simplex.view
        if view > len(rounds):
            return True
        cut = rounds[view - 1][1]
        return cut[places[id(sender)]] == cut[places[id(receiver)]]

    arena.passes = passes
    arena.begin()
    arena.run(8, lambda: all(place.simplex.view > len(rounds) for place in arena.honest))
    arena.passes = lambda sender, receiver: True
    arena.run(300)
    assert arena.is_settled(), f"not settled after the network is whole: {rounds}"
    return arena


def sampled(seed: int, count: int, least: int = 3, most: int = 7) -> Iterator[tuple[Round, ...]]:
    """Scenarios drawn at random."""
    rng = random.Random(seed)
    for _ in range(count):
        yield tuple(rng.choice(ROUNDS) for _ in range(rng.randint(least, most)))
