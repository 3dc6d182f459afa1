"""An opener that tries many requests, and an elector that keeps secrets back, win nothing by it."""

from collections import Counter

import pytest

from protocols.voting.panels import panel_of
from simulations.models.lots import panel
from simulations.run import run

WANTED = "a lying opener is on its panel"
UNWANTED = "a lying opener is not on its panel"


def met(seeds: range) -> Counter[str]:
    """What runs with a peer that grinds have met; all invariants hold in them."""
    coverage: Counter[str] = Counter()
    for seed in seeds:
        coverage.update(run("byzantine-grinder", seed).coverage)
    return coverage


def test_a_peer_that_grinds_breaks_no_invariant() -> None:
    coverage = met(range(2, 4))
    assert coverage["an opener tries many requests"] >= 3
    assert coverage["an elector keeps its secret back"] >= 3


def test_a_voter_that_keeps_silent_stops_no_panel_and_chooses_none() -> None:
    coverage: Counter[str] = Counter()
    for seed in range(3):
        coverage.update(run("byzantine-shirker", seed).coverage)
    assert coverage["a voter keeps silent"] > 10
    assert coverage["a panel is drawn"] > 10


@pytest.mark.slow
def test_a_cheating_elector_is_on_its_panels_as_often_as_anybody() -> None:
    coverage = met(range(100, 130))
    share = coverage[WANTED] / (coverage[WANTED] + coverage[UNWANTED])
    assert 0.4 < share < 0.74, "three to five of seven vote"


def test_both_readings_of_a_lot_name_the_same_panel() -> None:
    for number in range(200):
        lot, count = number.to_bytes(32, "big"), 2 + number % 30
        for size in range(count):
            assert panel(lot, count, size) == panel_of(lot, count, size)
