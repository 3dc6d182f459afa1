"""An agent that fails at once cannot empty the queue of a healthy one that is busy."""

import pytest

from mesh.agent import RetryAfter
from mesh.agent.outcome import UsageLimit
from mesh.client import TaskFailed
from mesh.local.notices.agent_troubles import of_agent
from mesh.testing import LocalMesh
from tests.behaviour.agents.coders import LAYOUTS, Coder, broken, mesh_of, troubles


@pytest.mark.parametrize(
    ("layout", "strategy"),
    [
        *[(layout, "auction") for layout in LAYOUTS],
        ("one peer", "least_loaded"),
        ("two peers", "least_loaded"),
        ("two peers", "board"),
    ],
)
def test_every_task_reaches_the_healthy_agent(layout, strategy):
    ann, bob = Coder("ann", layout, error=broken, usd=0.001), Coder("bob", layout, seconds=8)
    with mesh_of(layout, ann, bob) as mesh:
        client = mesh.client.options(strategy=strategy, retries=2)
        handles = [client.submit("fix", issue=n) for n in range(6)]
        assert [handle.result() for handle in handles] == ["bob"] * 6


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_failing_agent_is_avoided_until_it_works_again(layout):
    ann = Coder("ann", layout, error=broken, usd=0.001, retries=0)
    bob = Coder("bob", layout, seconds=1, retries=0)
    with mesh_of(layout, ann, bob) as mesh:
        handles = [mesh.client.submit("fix", issue=n) for n in range(30)]
        mesh.run(10)
        if layout in ("one peer", "two peers"):  # Otherwise its record may be quicker.
            (warning,) = of_agent(mesh.client.agents("fix")[0])
            assert (warning.subject, warning.found[:10]) == ("ann", "is avoided")
        assert 0 < len(ann.issues) <= 16
        ann.error = None
        mesh.run(30)
        assert sum(handle.state == "done" for handle in handles) >= 14
        for handle in [mesh.client.submit("fix", issue=n) for n in range(4)]:
            handle.result()
        assert not troubles(mesh)


@pytest.mark.parametrize("layout", ["quotes", "prices"])
def test_bad_inputs_do_not_send_the_work_to_a_far_dearer_bidder(layout):
    def bad(ctx, issue):
        return ValueError("no such issue") if issue < 0 else None

    ann = Coder("ann", layout, error=bad, usd=0.01, retries=0)
    bob = Coder("bob", layout, error=bad, usd=1, retries=0)
    with mesh_of(layout, ann, bob) as mesh:
        for n in range(1, 7):
            with pytest.raises(TaskFailed):
                mesh.client.call("fix", issue=-n)
        assert [mesh.client.call("fix", issue=n) for n in range(20)].count("ann") >= 19


def test_a_task_that_names_its_peer_still_reaches_it():
    ann = Coder("ann", error=lambda ctx, issue: issue and broken(ctx, issue), retries=0)
    with mesh_of("two peers", ann, Coder("bob", seconds=5, retries=0)) as mesh:
        for n in range(1, 14):
            mesh.client.submit("fix", issue=n)
        mesh.run(9)
        assert troubles(mesh)["ann"]["until"]
        began = mesh.now
        assert mesh.client.options(to="peer-1").call("fix", issue=0) == "ann"
        assert mesh.now - began < 1


@pytest.mark.parametrize("layout", ["one peer", "two peers"])
def test_inputs_that_fail_everywhere_end_and_shut_nobody_out(layout):
    def bad(ctx, issue):
        return ValueError("no such issue") if issue < 0 else None

    ann, bob = (Coder(name, error=bad, seconds=1) for name in ("ann", "bob"))
    with mesh_of(layout, ann, bob, dead_letters=["fix"]) as mesh:
        handles = [mesh.client.submit("fix", issue=-n) for n in range(1, 30)]
        mesh.run(8)
        assert {handle.state for handle in handles} == {"dead"}
        handles = [mesh.client.submit("fix", issue=n) for n in range(6)]
        assert {handle.result() for handle in handles} == {"ann", "bob"}


@pytest.fixture
def busy():
    """A mesh in which bob is busy for long, and ann fails its first two tries of an issue."""
    ann = Coder("ann", error=lambda ctx, n: broken(ctx, n) if ann.issues.count(n) <= n else None)
    bob = Coder("bob", seconds=7200, labels="slow")
    with mesh_of("", ann, bob, dead_letters=["fix"]) as mesh:
        long = mesh.client.options(requires="slow").submit("fix", issue=0)
        mesh.run(1)
        yield mesh, ann
        long.cancel()


def test_a_task_that_fails_once_does_not_wait(busy):
    mesh, _ = busy
    began = mesh.now
    assert mesh.client.call("fix", issue=1) == "ann"
    assert mesh.now - began < 1


@pytest.mark.parametrize(("options", "waited"), [({"timeout": 12}, 12), ({"deadline": 30}, 15)])
def test_the_wait_ends_with_the_timeout_or_halfway_to_the_deadline(busy, options, waited):
    mesh, _ = busy
    began, handle = mesh.now, mesh.client.options(**options).submit("fix", issue=2)
    mesh.run(3)
    story = mesh.client.why(handle.id)
    assert story["waits_for"].endswith("because ann has failed all its attempts but the last")
    assert story["warnings"] == []
    assert mesh.client.ask("status")["last_attempts"] == {"fix": [handle.id]}
    assert handle.result() == "ann"
    assert mesh.now - began == pytest.approx(waited, abs=2)


def test_the_wait_holds_up_nobody_and_ends_when_the_failed_agent_succeeds(busy):
    mesh, _ = busy
    handle = mesh.client.submit("fix", issue=2)
    mesh.run(5)
    assert handle.state == "accepted"
    assert mesh.client.call("fix", issue=0) == "ann"
    assert handle.result(timeout=3) == "ann"


def test_an_agent_that_asks_for_a_retry_gets_it(busy):
    mesh, ann = busy
    ann.error = lambda ctx, issue: RetryAfter(0.1)
    with pytest.raises(TaskFailed):
        mesh.client.submit("fix", issue=1).result(timeout=3)


def test_last_attempts_outlast_a_restart_of_the_healthy_agents_host():
    ann, bob = Coder("ann", error=broken), Coder("bob", seconds=5)
    with LocalMesh(peers=4, electors=3, agents={"peer-1": ann.agent, "peer-4": bob.agent}) as mesh:
        client = mesh.connect("peer-1")
        handles = [client.submit("fix", issue=n) for n in range(3)]
        mesh.run(2)
        mesh.kill("peer-4")
        mesh.run(10)
        mesh.restart("peer-4")
        assert [handle.result() for handle in handles] == ["bob"] * 3


@pytest.mark.parametrize(("pause", "result"), [(20, "bob"), (3600, "ann")])
def test_a_last_attempt_waits_for_a_paused_agent_only_if_that_returns_in_time(pause, result):
    ann = Coder("ann", error=lambda ctx, issue: None if ann.issues[2:] else broken(ctx, issue))
    bob = Coder("bob", error=lambda ctx, issue: None if bob.issues[1:] else UsageLimit("no", pause))
    with mesh_of("", ann, bob) as mesh:
        assert mesh.client.call("fix", issue=0) == result
