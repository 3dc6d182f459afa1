import json
from itertools import islice

import pytest
from msgspec.structs import replace

from tests.verification.exhaustive import faults, recovery
from tests.verification.exhaustive.__main__ import main
from tests.verification.exhaustive.bounds import Term
from tests.verification.exhaustive.check import NO_RUN, check
from tests.verification.exhaustive.facts import Situation
from tests.verification.exhaustive.search import Search
from tests.verification.exhaustive.searches import (
    FAILOVER,
    FIGURE_8,
    ONE_ELECTION,
    QUICK,
    SHRINK,
    SPARES,
    STRANDED_LEARNER,
)
from tests.verification.exhaustive.space import Space
from tests.verification.exhaustive.traces import single_states


@pytest.mark.parametrize(
    "bounds", [*QUICK, pytest.param(SPARES, marks=pytest.mark.slow)], ids=lambda bounds: bounds.name
)
@pytest.mark.sweep(3)
def test_no_run_within_the_bounds_is_unsafe(bounds):
    report = check(bounds)
    assert report.has_passed, str(report)


def test_a_removed_replica_that_returns_empty_under_its_old_id_elects_a_stale_leader():
    report = check(replace(SHRINK, rejoins=(("b", "b"),)), only="raft-leader-completeness")
    assert report.broken == "raft-leader-completeness"
    story = "\n".join(report.trace)
    _, afterwards = story.split("b is deleted after its removal")
    assert "c receives from b a vote (term 3). Now c is a leader" in afterwards
    assert "crashes" not in story


@pytest.mark.parametrize(
    ("fault", "bounds", "rule"),
    [
        (faults.vote_before_sync, ONE_ELECTION, "raft-election-safety"),
        (faults.acknowledge_before_sync, FAILOVER, "raft-leader-completeness"),
        (faults.commit_earlier_terms_by_counting, FIGURE_8, "raft-leader-completeness"),
        (faults.count_only_new_voters, SHRINK, "raft-leader-completeness"),
        (faults.count_only_old_voters, SHRINK, "raft-leader-completeness"),
        (faults.vote_for_any_log, FAILOVER, "raft-state-machine-safety"),
        (faults.ignore_the_previous_term, FIGURE_8, "raft-log-matching"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_a_classic_fault_is_found_with_a_real_run(fault, bounds, rule, monkeypatch):
    fault(monkeypatch)
    report = check(replace(bounds, reaches=()), only=rule)
    assert report.broken == rule
    assert NO_RUN not in report.trace


def test_a_quorum_that_cannot_elect_a_leader_is_found(monkeypatch):
    faults.never_campaign_as_a_learner(monkeypatch)
    report = check(replace(STRANDED_LEARNER, reaches=()))
    assert report.broken == recovery.RULE
    assert [line[0] for line in report.trace[:-1]] == ["a", "c", "d"]


def test_a_search_that_misses_a_required_situation_fails():
    report = check(replace(ONE_ELECTION, terms=(Term("a"),), reaches=(Situation.DEPOSED,)))
    assert not report.has_passed
    assert "No run was found in which a leader learns of a later term." in str(report)


def test_the_groups_hold_the_states_that_a_plain_search_visits():
    space = Space(SHRINK)
    groups = {}
    for group in Search(space):
        groups.setdefault(group.disks, []).append(group)
    visited = set()
    for hosts, history, _ in islice(single_states(space), 3000):
        disks = tuple(space.durable_of[host] for host in hosts)
        visited.add(disks)
        assert any(
            not history & ~group.history and all(map(frozenset.__contains__, group.hosts, hosts))
            for group in groups[disks]
        )
    assert len(visited) > 5


def test_the_command_prints_a_report_and_fails_on_a_violation(capsys, monkeypatch):
    faults.vote_before_sync(monkeypatch)
    assert main(["--json", "one-election"]) == 1
    report = json.loads(capsys.readouterr().out)
    assert report["broken"] == "raft-election-safety"
    assert report["trace"][-1].endswith("both lead term 2.")
