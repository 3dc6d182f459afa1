"""Twins: one elector of four runs twice under one key, and the network is cut anew each view.

A scenario is a list of rounds: who leads a view, and which places hear each other in it.
After the last round everybody hears everybody, and all must settle. The arena asserts
agreement, validity, sound proofs, and that nobody honest signs against itself.
"""

import itertools
from collections.abc import Iterator, Sequence

import pytest

from protocols.voting.votes import FINALISE, NOTARISE
from tests.verification.twins.twins import ROUNDS, TWIN, Cut, Round, play, sampled


def canonical(rounds: Sequence[Round]) -> tuple[Round, ...]:
    """The same scenario for all namings of the honest three, and of the twins."""
    return min(
        tuple((min(naming.index(leader), TWIN), _cut(cut, naming)) for leader, cut in rounds)
        for naming in _namings()
    )


def _namings() -> Iterator[tuple[int, ...]]:
    for honest in itertools.permutations(range(3)):
        yield (*honest, 3, 4)
        yield (*honest, 4, 3)


def _cut(cut: Cut, naming: tuple[int, ...]) -> Cut:
    sides: dict[int, int] = {}
    return tuple(sides.setdefault(cut[place], len(sides)) for place in naming)


def test_a_canonical_scenario_stands_for_its_renamings() -> None:
    one = ((0, (0, 0, 1, 0, 1)), (3, (0, 1, 1, 0, 0)))
    renamed = ((2, (0, 1, 1, 0, 1)), (3, (0, 0, 1, 1, 1)))  # 0 and 2 swap, and so do the twins.
    led_from_the_minority = ((2, one[0][1]), one[1])
    assert canonical(one) == canonical(canonical(one))
    assert len({canonical((each,)) for each in ROUNDS}) < len(ROUNDS) / 4
    assert canonical(one) == canonical(renamed) != canonical(led_from_the_minority)


def test_twins_of_three_to_seven_rounds_do_not_divide_the_others() -> None:
    for rounds in sampled(20_260, 120):
        play(rounds)


def test_twins_that_lead_show_each_side_another_payload_and_are_found_out() -> None:
    # Both twins lead view 1, each heard by its own side, and all hear all in view 2.
    arena = play([(3, (0, 0, 1, 0, 1)), (3, (0, 0, 1, 0, 1))])
    votes = [vote for place in arena.places for vote, _ in place.disk if place.seat == TWIN]
    digests = {vote.digest for vote in votes if (vote.view, vote.phase) == (1, NOTARISE)}
    assert len(digests) == 2, "the twins proposed two payloads"
    assert {vote.phase for place in arena.honest for vote, _ in place.disk} >= {FINALISE}


@pytest.mark.slow
def test_all_scenarios_of_two_rounds() -> None:
    scenarios = {canonical(pair) for pair in itertools.product(ROUNDS, repeat=2)}
    for rounds in sorted(scenarios):
        play(rounds)


@pytest.mark.slow
def test_many_scenarios_of_three_to_seven_rounds() -> None:
    for rounds in sampled(7, 3_000):
        play(rounds)
