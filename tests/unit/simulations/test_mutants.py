"""The guards that `simulations.mutants` takes out are still there."""

import pytest

from simulations.mutants.score import MUTANTS, Mutant


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_guard_can_be_taken_out(mutant: Mutant) -> None:
    with mutant.make():
        pass
