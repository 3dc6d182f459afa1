"""The crew of docs/examples merges each bug once."""

import pytest

from tests.system.processes.commands import crew_run
from tests.system.processes.commands.launching import run_apart

BUGS = ("count", "discount", "cents", "receipt")


def check(seen):
    assert all(seen["ends"].get(bug, "").startswith("merged") for bug in BUGS), seen
    assert sorted(seen["log"][1:]) == sorted(f"Fix {bug}" for bug in BUGS)
    assert (seen["log"][-1], seen["failures"]) == ("Fix receipt", "")
    assert sum("conflicted" in end for end in seen["ends"].values()) == 1
    assert any("'receipt'" in question for question in seen["asked"])
    assert seen["tokens"] > 0


def test_the_backlog_is_worked_off(tmp_path, monkeypatch):
    check(crew_run.run_crew(tmp_path, monkeypatch.setenv, peers=2))


@pytest.mark.slow
def test_it_is_worked_off_although_both_agents_and_a_peer_are_killed(tmp_path, monkeypatch):
    seen = crew_run.run_crew(tmp_path, monkeypatch.setenv, peers=4, kills=True)
    check(seen)
    assert sorted(seen["killed"]) == ["sent", "taker"]


@pytest.mark.slow
def test_real_coding_agents_work_it_off_although_they_and_a_peer_are_killed(tmp_path):
    seen = run_apart(crew_run, needs=["codex", "opencode"], home=tmp_path)
    check(seen)
    assert sorted(seen["killed"]) == ["sent", "taker"]
