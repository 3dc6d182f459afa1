"""The checker of fallbacks notices a leader that breaks their rules."""

import pytest

from protocols.tasks.lifecycle import fallbacks, outcomes
from protocols.tasks.messages import NIL
from simulations.plan import draw
from simulations.run import Run
from simulations.scenario import SCENARIOS
from simulations.world.world import Violation


@pytest.mark.sweep(1)
@pytest.mark.parametrize(
    ("owner", "name", "broken", "invariant"),
    [
        (outcomes, "must_compensate", lambda _: False, "undone-before-rival|result-stands"),
        (outcomes, "state_with_new_keys", lambda _: NIL, "fresh-keys"),
        (fallbacks, "_obstacle", lambda *_: "", "effects-bind"),
        (fallbacks, "_has_rival", lambda *_: False, "rival-is-tried"),
    ],
)
def test_the_checker_notices(monkeypatch, owner, name, broken, invariant):
    def sweep():
        for seed in range(10):
            Run(draw(SCENARIOS["fallbacks"], seed)).execute()

    monkeypatch.setattr(owner, name, broken)
    with pytest.raises(Violation, match=invariant):
        sweep()
