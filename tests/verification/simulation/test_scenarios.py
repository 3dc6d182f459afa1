"""Scenarios under faults: brief runs, and as slow tests, every seed that ever failed.

The seeds of the brief runs begin with the run's seed. They have four seconds of load and faults,
and fewer tasks; `make sweep` runs fresh seeds at full length. `MESH_SIM_SEEDS` sets how many brief
runs there are of everything-at-once.
"""

import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from mesh.core.settings import CoreSettings
from simulations.clients.tasks import Load
from simulations.clients.voting import VotingLoad
from simulations.outcome import prepare
from simulations.plan import Plan, draw, save
from simulations.run import Run
from simulations.scenario import SCENARIOS, Scenario
from tests.support.paths import ROOT
from tests.verification.simulation.regressions import (
    BRIEF_SEEDS,
    LOADS_THEN,
    SEEDS,
    SEEDS_WITHOUT_PAGING,
)

BRIEF_RUNS = int(os.environ.get("MESH_SIM_SEEDS", "144"))
PARTS = 36
"""Tests that the brief runs are dealt to. All but the first are slow ones."""
BRIEF_S = 4
BRIEF_SUBMISSIONS = 25
BRIEF_VOTES = 12
FORWARDING = (
    "board", "byzantine-censor", "churn", "crash-storm", "cut-links", "everyday", "failover", "nat",
    "operators", "partition-heal", "reactions", "revoked", "upgrade", "voting",
    "board-returns", "byzantine-forker", "byzantine-sinkhole", "byzantine-tamperer",
    "board-generations",
)  # fmt: skip
"""Scenarios that also run with one ring, so that their small meshes have to forward."""


def brief(name: str, seed: int) -> Plan:
    scenario = SCENARIOS[name]
    # Of fewer none may find a peer that is up and takes them.
    load = msgspec.structs.replace(scenario.load, submissions=BRIEF_SUBMISSIONS)
    voting = msgspec.structs.replace(
        scenario.voting,
        ballots=min(scenario.voting.ballots, BRIEF_VOTES),
        orders=min(scenario.voting.orders, BRIEF_VOTES),
    )
    shorter = msgspec.structs.replace(scenario, duration_s=BRIEF_S, load=load, voting=voting)
    return draw(shorter, seed)


def held(plan: Plan, folder: Path) -> int:
    """Return how many tasks or commits a run had. A plan that fails is saved for a replay."""
    try:
        report = prepare(plan).execute()
    except AssertionError as failure:
        path = folder / f"{plan.scenario.name}-{plan.seed}.json"
        save(plan, path)
        failure.add_note(f"mesh sim replay {path}")
        raise
    return report.tasks + report.coverage.get("a commit is acknowledged", 0)


@pytest.mark.sweep(8)
@pytest.mark.parametrize("name", sorted(it for it in SCENARIOS if SCENARIOS[it].sweep_every == 1))
def test_a_scenario_holds_in_a_brief_run(name: str, run_seed: int, tmp_path: Path) -> None:
    assert held(brief(name, run_seed), tmp_path) > 0


@pytest.mark.sweep(3)
@pytest.mark.parametrize("name", FORWARDING)
def test_a_scenario_holds_with_two_neighbours(name: str, run_seed: int, tmp_path: Path) -> None:
    plan = brief(name, run_seed)
    settings = plan.scenario.settings or CoreSettings()
    gossip = msgspec.structs.replace(settings.gossip, rings=1)
    settings = msgspec.structs.replace(settings, gossip=gossip)
    scenario = msgspec.structs.replace(plan.scenario, settings=settings)
    assert held(draw(scenario, run_seed), tmp_path) > 0


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(it for it in SCENARIOS if SCENARIOS[it].sweep_every > 1))
def test_a_large_mesh_holds(name: str, run_seed: int, tmp_path: Path) -> None:
    assert held(draw(SCENARIOS[name], run_seed), tmp_path) > 0


def test_forty_peers_collect_garbage_under_churn_splits_and_liars(run_seed: int) -> None:
    coverage = prepare(draw(SCENARIOS["board-collection"], run_seed)).execute().coverage
    assert coverage["a liar muffles garbage collection"]
    assert coverage["board: every peer has collected garbage"]


@pytest.mark.parametrize(
    "part", [0, *(pytest.param(part, marks=pytest.mark.slow) for part in range(1, PARTS))]
)
def test_everything_at_once_holds_in_brief_runs(part: int, run_seed: int, tmp_path: Path) -> None:
    for seed in range(run_seed + 1 + part, run_seed + 1 + BRIEF_RUNS, PARTS):
        assert held(brief("everything-at-once", seed), tmp_path) > 0


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), SEEDS)
def test_a_seed_that_once_failed_holds(name: str, seed: int, tmp_path: Path) -> None:
    assert held(draw(SCENARIOS[name], seed), tmp_path) > 0


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), SEEDS_WITHOUT_PAGING)
def test_a_seed_that_once_failed_without_paging_holds(name: str, seed: int) -> None:
    scenario = msgspec.structs.replace(SCENARIOS[name], **LOADS_THEN.get(name, {}))
    plan = msgspec.structs.replace(draw(scenario, seed), resident_tasks=0)
    assert prepare(plan).execute().seed == seed


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), BRIEF_SEEDS)
def test_a_brief_run_that_once_failed_holds(name: str, seed: int, tmp_path: Path) -> None:
    assert held(brief(name, seed), tmp_path) > 0


def digest_in_another_process(name: str, seed: int, hash_seed: str, folder: Path) -> str:
    code = (
        "from simulations.outcome import prepare; "
        "from tests.verification.simulation.test_scenarios import brief; "
        f"print(prepare(brief({name!r}, {seed})).execute().digest)"
    )
    return subprocess.run(
        [sys.executable, "-P", "-c", code],
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(folder)},
        capture_output=True,
        text=True,
        check=True,
    ).stdout


@pytest.mark.parametrize("name", ["everything-at-once", "workflows", "partitions-growing"])
def test_the_same_seed_gives_the_same_trace_in_another_process_and_folder(name, run_seed, tmp_path):
    # The errors of real handlers have tracebacks, which name the folder that the code is in.
    root, elsewhere = ROOT, tmp_path / "elsewhere"
    elsewhere.symlink_to(root)
    first = digest_in_another_process(name, run_seed, "1", root)
    assert first == digest_in_another_process(name, run_seed, "2", elsewhere)


def test_real_signatures_change_no_outcome(run_seed: int) -> None:
    # The stand-in makes other bytes, so other peer ids and other placement: what
    # must agree is that the same tasks are accepted and done, not where they ran.
    load = Load(submissions=30, keyed=0, cancelled=0, deadline=0, short_timeout=0)
    voting = VotingLoad(ballots=3, orders=6)
    plain = draw(Scenario(name="plain", load=load, voting=voting), run_seed)
    signed = msgspec.structs.replace(plain.scenario, signatures="ed25519")
    real = Run(draw(signed, run_seed)).execute()
    fast = Run(plain).execute()
    assert real.digest != fast.digest
    assert real.states == fast.states == {"done": real.tasks}
