"""A run of 200ed6fa replays under the rules by which it has counted its answers."""

from pathlib import Path

import pytest

from mesh.definitions.replay_rules import Rule
from mesh.testing import ReplayMismatch, replay
from tests.compatibility.released.counting.counted_agent import agent

HISTORY = Path(__file__).with_name("counted_run.json")


def test_an_earlier_run_replays_as_it_ran():
    replay(HISTORY, agent)


def test_the_run_does_not_replay_under_the_present_rules(monkeypatch):
    monkeypatch.setattr(Rule.TALLY, "since", 0)
    with pytest.raises(ReplayMismatch):
        replay(HISTORY, agent)
