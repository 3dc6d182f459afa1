"""The scenario slow-lines notices when data floods a line, or looks like a failure."""

import pytest
from msgspec.structs import replace

from mesh.core.bulk.line_window import MOST_BYTES, Window
from protocols.lags import Lags
from simulations.plan import draw
from simulations.run import Run, run
from simulations.scenario import SCENARIOS
from simulations.world.world import Violation

pytestmark = pytest.mark.slow


def test_a_window_that_ignores_the_line_is_noticed(monkeypatch):
    monkeypatch.setattr(Window, "size", lambda self, now: MOST_BYTES)
    with pytest.raises(Violation, match=r"lines-are-not-flooded|data-is-no-failure"):
        run("slow-lines", 1)


def test_timeouts_that_ignore_moving_data_are_noticed(monkeypatch):
    monkeypatch.setattr(Lags, "of", lambda self, peer, now: 0)
    # At the scenario's 5 Mbit/s, most values arrive within the ordinary timeouts.
    scenario = SCENARIOS["slow-lines"]
    slower = tuple(replace(line, bandwidth=250_000) for line in scenario.faults)
    with pytest.raises(Violation, match=r"data-is-no-failure: .* was run again"):
        Run(draw(replace(scenario, faults=slower), 10)).execute()
