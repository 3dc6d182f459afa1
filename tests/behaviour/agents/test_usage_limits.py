"""An agent at a usage limit is paused, and its tasks go elsewhere or wait."""

import pytest

from mesh.agent.outcome import UsageLimit
from mesh.cli.tasks.why import task_lines
from mesh.local.notices.agent_troubles import of_agent
from tests.behaviour.agents.coders import LAYOUTS, Coder, mesh_of, troubles


def limit(seconds):
    return lambda ctx, issue: UsageLimit("out of tokens", seconds)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_tasks_of_a_paused_agent_go_to_a_busy_rival_without_using_a_retry(layout):
    ann = Coder("ann", layout, error=limit(3600), usd=0.001, retries=0)
    bob = Coder("bob", layout, seconds=3, retries=0)
    with mesh_of(layout, ann, bob) as mesh:
        handles = [mesh.client.submit("fix", issue=n) for n in range(5)]
        assert [handle.result() for handle in handles] == ["bob"] * 5
        assert len(ann.issues) == 1
        assert mesh.client.task(handles[ann.issues[0]].id)["attempts"] == 1
        row = mesh.client.agents("fix")[0]
        assert (row["sick"], row["failures"], row["refusals"]) == ([], 0, 0)
        (warning,) = of_agent(row)
        assert (warning.subject, warning.found[:30]) == ("ann", "is paused for fix at peer-1 un")


@pytest.mark.parametrize("layout", LAYOUTS)
def test_tasks_wait_for_the_only_agent_which_is_probed_with_one_at_the_named_time(layout):
    ann = Coder("ann", layout, seconds=2, error=limit(20), retries=0, slots=3)
    with mesh_of(layout, ann) as mesh:
        handles = [mesh.client.submit("fix", issue=0)]
        mesh.run(3)
        handles += [mesh.client.submit("fix", issue=n) for n in (1, 2, 3)]
        mesh.run(13)
        story = mesh.client.why(handles[1].id)
        assert story["waits_for"].startswith("the agent ann, which has reached a usage limit")
        assert story["troubles"][0]["until"] == pytest.approx(story["accepted"] + 17, abs=1)
        assert "ann is paused for fix" in "\n".join(task_lines(story))
        assert ann.issues == [0]
        ann.error = None
        mesh.run_until(lambda: len(ann.issues) > 1, timeout=7)
        mesh.run(1.5)
        assert len(ann.issues) == 2
        mesh.run(2.5)
        assert len(ann.issues) == 5
        assert [handle.result() for handle in handles] == ["ann"] * 4
        assert not troubles(mesh)


def test_without_a_time_the_pauses_grow_up_to_a_cap():
    times = []
    ann = Coder("ann", error=lambda ctx, issue: times.append(mesh.now) or UsageLimit("no"))
    with mesh_of("", ann) as mesh:
        handle = mesh.client.submit("fix", issue=0)
        mesh.run_until(lambda: len(times) == 3, timeout=200)
        handle.cancel()
    assert [times[1] - times[0], times[2] - times[1]] == pytest.approx([60, 120], abs=2)


@pytest.mark.parametrize(("reported", "billed"), [(0, 1), (0.5, 1.5), (None, 4)])
def test_the_attempt_costs_what_its_handler_reports_or_else_its_reservation(reported, billed):
    def spending(ctx, issue):
        if len(ann.issues) > 1:
            ctx.spend(usd=1)
            return None
        if reported is not None:
            ctx.spend(usd=reported)
        return UsageLimit("out of tokens", 2)

    ann = Coder("ann", error=spending, reserve={"usd": 3})
    with mesh_of("", ann) as mesh:
        handle = mesh.client.options(budget={"usd": 10}).submit("fix", issue=0)
        handle.result()
        mesh.run(1)
        assert mesh.client.task(handle.id)["spent"]["usd"] == billed


def test_a_new_leader_does_not_count_the_attempt_as_a_failure():
    ann = Coder("ann", error=limit(30), retries=1)
    with mesh_of("", ann) as mesh:
        handle = mesh.client.submit("fix", issue=0)
        mesh.run(3)
        mesh.kill("peer-1")
        ann.error = lambda ctx, issue: RuntimeError() if len(ann.issues) == 2 else None
        mesh.restart("peer-1")
        assert handle.result() == "ann"
        history = mesh.client.why(handle.id)["history"]
        assert [it["status"] for it in history] == ["limited", "failed", "ok"]
