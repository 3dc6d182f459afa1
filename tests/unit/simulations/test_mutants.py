"""The guards that `simulations.mutants` takes out are still there, and only real kills count."""

from unittest.mock import Mock, patch

import pytest

from protocols.tasks.lifecycle.attempts import Attempts
from simulations.mutants import score
from simulations.mutants.score import MUTANTS, Mutant, Trial
from simulations.run import Run


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_guard_can_be_taken_out(mutant: Mutant) -> None:
    with mutant.make():
        pass


@pytest.mark.parametrize(
    ("owner", "method", "instead", "verdict"),
    [
        (Run, "execute", Mock(), "SURVIVED"),
        (Run, "execute", Mock(side_effect=AssertionError("one-end")), "killed"),
        (Run, "execute", lambda: None, "BROKEN"),
        (Run, "renamed", Mock(), "BROKEN"),
        # The core catches these two, and a checker reports them.
        (Attempts, "results", Mock(side_effect=AssertionError("one-end")), "killed"),
        (Attempts, "results", lambda: None, "BROKEN"),
    ],
)
def test_only_an_assertion_kills_a_mutant(owner, method, instead, verdict):
    mutant = Mutant("m", lambda: patch.object(owner, method, instead), ("calm",))
    assert score.attempt(mutant, 1).verdict == verdict


def test_a_run_that_fails_anyway_kills_nothing(monkeypatch):
    monkeypatch.setattr(Run, "execute", Mock(side_effect=AssertionError("one-end")))
    assert score.confirmed(Trial("killed", ("calm", 0))).verdict == "BROKEN"


@pytest.mark.parametrize(("verdict", "status"), [("SURVIVED", 0), ("BROKEN", 1)])
def test_one_broken_mutant_fails_the_command_whatever_the_score(monkeypatch, verdict, status):
    trials = [(index, Trial("killed" if index else verdict), 0) for index in range(len(MUTANTS))]
    monkeypatch.setattr(score, "outcomes", lambda *_: trials)
    monkeypatch.setattr("sys.argv", ["mutants"])
    assert score.main() == status
