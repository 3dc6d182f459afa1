"""The checkers of the blackboard, reactions and chains hold while peers get writes in batches."""

import pytest
from msgspec.structs import replace

from protocols.blackboard.writes import pushes
from protocols.machine import SECOND_NS
from simulations.plan import draw
from simulations.run import Run
from simulations.scenario import SCENARIOS


@pytest.mark.sweep(2)
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("name", ["board", "board-retries", "reactions-losses", "chains-losses"])
def test_a_scenario_passes_in_a_mesh_that_counts_as_busy(monkeypatch, name, seed):
    batches, send_batch = [], pushes.Pushes.send_batch

    def sending(self):
        batches.append(self.due)
        send_batch(self)

    monkeypatch.setattr(pushes, "BUSY_RATE", 1)
    monkeypatch.setattr(pushes, "UNUSED_NS", SECOND_NS)
    monkeypatch.setattr(pushes.Pushes, "send_batch", sending)
    Run(draw(replace(SCENARIOS[name], peers=8), seed)).execute()
    assert any(batches), "no writer has held a segment"
