"""What people are shown of targets, budgets, rate limits, delays and the cache."""

import pytest

from tests.support.processes.rig import AGENTS, PATIENCE_S, finish, local_mesh, start_cli
from tests.support.telemetry.samples import samples


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("metered"), 1, [str(AGENTS / "metered.py")]) as mesh:
        yield mesh


@pytest.fixture(scope="module")
def run(mesh):
    with mesh.client() as client:
        return client.options(budget={"tokens": 20_000}).submit("brief").outcome(PATIENCE_S).task


def shown(mesh, *words):
    ran = finish(start_cli(*words, "--dir", str(mesh.path)))
    assert ran.status == 0, ran.err
    return ran


def test_task_tells_what_was_spent_beside_the_result(mesh, run):
    ran = shown(mesh, "task", run)
    assert ran.out == "briefed\n"
    assert "for rate limits\nbudget: 20,000 tokens\nspent: 1,200 tokens, $0.25" in ran.err
    assert "\n  ponder: 1,200 tokens, $0.25, 1 call" in ran.err


def test_why_tells_waits_apart_and_who_was_late(mesh, run):
    story = mesh.cli("why", run).row
    steps = {(step["skill"], step["step"]) for step in story["path"]}
    assert {("ponder", "delayed"), ("brief", "waiting for a rate limit")} <= steps
    assert sum(story["costs"].values()) == pytest.approx(story["whole_ms"])
    (late,) = story["late"]
    told = shown(mesh, "why", run).out
    assert "target met: " in told
    assert f"child tasks that missed their targets:\n    ponder {late['task']}" in told
    assert "target missed: " in shown(mesh, "why", late["task"]).out


def test_doctor_metrics_and_logs_watch_targets(mesh, run):
    rows = mesh.cli("doctor", expect=None).rows
    levels = {row["subject"]: row["level"] for row in rows if row["check"] == "target"}
    assert levels == {"brief@1": "ok", "ponder@1": "warning"}
    found = samples(shown(mesh, "metrics").out)
    assert found["mesh_target_missed_total", "peer-1", "ponder@1"] == 1
    assert found["mesh_target_missed_total", "peer-1", "brief@1"] == 0
    assert found["mesh_target_tasks_total", "peer-1", "brief@1"] == 1
    assert found["mesh_target_seconds", "peer-1", "ponder@1"] == 0.01
    assert found["mesh_rate_limited_seconds_total", "peer-1", ""] > 0
    assert f"brief@1: {run} took" in shown(mesh, "logs", "--kind", "tasks.timed").out


def test_a_delay_and_a_result_from_the_cache_are_told(mesh):
    with mesh.client() as client:
        first, second = (client.submit("recall").outcome(PATIENCE_S).task for _ in range(2))
        later = client.options(delay=3600).submit("recall")
        assert shown(mesh, "task", first).err == ""
        assert "done\n  from the cache" in shown(mesh, "why", second).out
        ran = shown(mesh, "task", later.id)
        assert "waits for its time" in ran.out
        assert "delayed until 2" in ran.err
        later.cancel()


def test_the_doctor_does_not_mind_what_waits_for_its_time(mesh):
    def complaints():
        rows = mesh.cli("doctor", expect=None).rows
        return [row for row in rows if row["level"] != "ok" and "task" in row["found"]]

    before = complaints()
    mesh.cli("submit", "ponder", "--delay", "1d")
    mesh.cli("schedule", "add", "0 8 29 2 *", "ponder")
    assert complaints() == before
