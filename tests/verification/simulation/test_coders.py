"""The checker of rival agents notices a mesh that lets a broken one use up tasks."""

import pytest

from protocols.tasks.lifecycle.last_attempts import LastAttempts
from protocols.tasks.lifecycle.outcomes import Outcomes
from simulations.plan import draw
from simulations.run import Run
from simulations.scenario import SCENARIOS
from simulations.world.world import Violation


def as_failure(outcomes, task, message, now):
    outcomes.failed(task, "failed", "UsageLimit", message, now)


@pytest.mark.sweep(1)
@pytest.mark.parametrize(
    ("owner", "name", "broken", "invariant"),
    [
        (LastAttempts, "_is_exempt", lambda *_: True, "rival-is-reached"),
        (Outcomes, "limited", as_failure, "limit-is-free|rival-is-reached"),
    ],
)
def test_the_checker_notices(monkeypatch, owner, name, broken, invariant):
    def sweep():
        for seed in range(20):
            Run(draw(SCENARIOS["coders"], seed)).execute()

    monkeypatch.setattr(owner, name, broken)
    with pytest.raises(Violation, match=invariant):
        sweep()
