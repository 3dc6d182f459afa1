"""Leaving out the parts without work changes nothing, and a part that hides its work is found."""

import pytest

from protocols.tasks.paging import pager
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import ALWAYS, Part, Parts
from protocols.tasks.placement.pools import Pools
from simulations.run import run


def test_a_forgotten_wake_up_is_found(monkeypatch):
    monkeypatch.setattr(Pools, "work_lists", lambda _: ())
    with pytest.raises(AssertionError, match="no-wake-up-is-lost: Pools"):
        run("calm", 0)


@pytest.mark.sweep(1)
@pytest.mark.parametrize("scenario", ["everyday", "actors", "exclusive", "chains"])
def test_a_run_is_the_same_if_every_part_is_asked_after_every_input(
    scenario, monkeypatch, run_seed
):
    # The pager looks at the wall clock a while after it was last called. Calling it more often
    # would postpone that look, which is no wake-up that the usual run has lost.
    monkeypatch.setattr(pager, "CLOCK_LOOK_NS", NEVER)
    usual, register = run(scenario, run_seed), Parts.register

    def register_as_busy(self, *parts: Part):
        for part in parts:
            monkeypatch.setattr(type(part), "work_lists", lambda _: ALWAYS)
        register(self, *parts)

    monkeypatch.setattr(Parts, "register", register_as_busy)
    assert run(scenario, run_seed).digest == usual.digest
