"""Some seeds of the sweep, and that it notices a guard that is gone."""

import pytest

from protocols.limits import rates
from protocols.limits.money import balances, budgets, shortages
from protocols.tasks import bounds
from protocols.tasks.placement.gate import Gate
from tests.unit.protocols.limits.under_faults import play


@pytest.mark.parametrize("seed", [2, 13, 122])
def test_all_bounds_hold_under_faults(seed):
    play(seed)


def blind_to_reservations(budget, raised, spent, held, need, is_new):
    return shortages.shortage_of(budget, raised, spent, bounds.NOTHING, need, is_new)


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutant",
    [
        (budgets, "shortage_of", blind_to_reservations),
        (balances, "shortage_of", blind_to_reservations),
        (rates, "span_of", lambda rate: rate.window_ms // 2),
        (Gate, "write", lambda gate: None),
    ],
    ids=["runs", "principals", "rates", "records"],
)
def test_a_guard_that_is_gone_is_noticed(monkeypatch, mutant):
    monkeypatch.setattr(*mutant)
    with pytest.raises(AssertionError):
        list(map(play, range(8)))
