"""The scenarios with refunds hold, and each fails without the rule that it is there for."""

import pytest

from simulations.outcome import execute
from simulations.plan import draw
from simulations.scenario import SCENARIOS

REMOVED = [
    (
        "restored-mesh",
        "votes-await-electors",
        "mesh.backup.restore_journal.former_electors",
        lambda *_: 1,
    ),
    ("joining-electors", "votes-outlast-joins", "protocols.voting.ballot.CALLS_LIMIT", 1000),
    (
        "electors-clock",
        "payments-run-once",
        "protocols.log_clock.LogClock.date",
        lambda _, roll, now: now,
    ),
]


def test_a_mesh_is_restored_in_the_same_way_each_time():
    first, second = (execute(draw(SCENARIOS["restored-mesh"], 1)) for _ in range(2))
    assert first.failure is None
    assert first.coverage["the mesh is restored"] == 1
    assert first.digest == second.digest


@pytest.mark.slow
@pytest.mark.parametrize(("scenario", "invariant", "target", "value"), REMOVED)
def test_a_scenario_notices_that_its_rule_is_gone(monkeypatch, scenario, invariant, target, value):
    monkeypatch.setattr(target, value)
    failures = (execute(draw(SCENARIOS[scenario], seed)).failure for seed in range(1, 9))
    assert next(filter(None, failures)).invariant == invariant
