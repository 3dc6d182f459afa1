"""The checker `losses-seen` finds a mesh that is slow to notice the loss of a remote worker."""

import pytest
from msgspec.structs import replace

from protocols.machine import SECOND_NS
from protocols.tasks.lifecycle.outcomes import Outcomes
from simulations.mutants.patches import nothing
from simulations.mutants.score import MUTANTS
from simulations.plan import draw
from simulations.run import Run, run
from simulations.scenario import SCENARIOS
from simulations.world.world import Violation

pytestmark = pytest.mark.slow


def test_a_loss_that_only_heartbeats_reveal_is_too_late_on_good_links():
    (mutant,) = (each for each in MUTANTS if each.name == "the report of a lost worker is ignored")
    with mutant.make(), pytest.raises(Violation, match="losses-seen"):
        run("workers-lost", 1)


def test_the_checker_also_applies_while_frames_are_lost(monkeypatch):
    scenario = SCENARIOS["workers"]
    # A failover would repair the loss before it is overdue.
    lossy = Run(draw(replace(scenario, rates=replace(scenario.rates, crashes=0)), 9100))
    monkeypatch.setattr(Outcomes, "lost", nothing)
    lossy.world.after(30 * SECOND_NS, monkeypatch.undo)
    with pytest.raises(Violation, match="losses-seen"):
        lossy.execute()
