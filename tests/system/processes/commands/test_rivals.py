"""Several agents that offer one skill at a real peer, of which one is broken, paused or busy."""

import contextlib
import signal
import threading
import time

import pytest

from mesh import Agent, Bid, Context, embedded
from mesh.agent.outcome import UsageLimit
from protocols.tasks.placement.quote_ranking import AHEAD_US
from tests.support.processes.fleet import invite
from tests.support.processes.rig import PATIENCE_S, finish, local_mesh, until
from tests.system.processes.commands.launching import offered

pytestmark = pytest.mark.slow

HELD = "until [ -e go ]; do sleep 0.05; done; echo healthy"


@pytest.fixture
def skill(request):
    return "".join(filter(str.isalnum, request.node.name))[-40:]


@pytest.fixture(params=["local", "remote", "priced", "quoted"])
def offer(request, mesh, skill, tmp_path):
    """A function that offers a script under an agent's name, until the test ends."""
    token = invite(mesh) if request.param == "remote" else ""
    terms = {"priced": ("--bid", "cost=0.01"), "quoted": ("--quote", "echo '{\"usd\": 0.01}'")}
    with contextlib.ExitStack() as stack:

        def offer(name, script, *words):
            words = ("--name", name, "--slots", "1", *terms.get(request.param, ()), *words)
            how = {"command": script, "token": token, "cwd": tmp_path}
            return stack.enter_context(offered(mesh, skill, *words, **how))

        yield offer


def troubles(client, skill):
    rows = [row for row in client.agents() if row["skill"] == skill]
    return {row["agent"]: each["state"] for row in rows for each in row["troubles"]}


def test_a_broken_agent_does_not_use_up_the_retries_while_its_rival_is_busy(
    client, skill, offer, tmp_path
):
    offer("broken", "echo >> failed; exit 1")
    offer("healthy", HELD)
    tasks = [client.submit(skill, issue=issue) for issue in range(6)]
    until((tmp_path / "failed").exists, "the broken agent to fail")
    (tmp_path / "go").touch()
    assert [task.result(PATIENCE_S) for task in tasks] == ["healthy"] * 6


def test_an_agent_at_its_limit_is_shown_and_its_tasks_wait_for_a_rival(mesh, client, skill, offer):
    offer("limited", "exit 7", "--limit-status", "7", "--retries", "0")
    task = client.submit(skill)
    until(lambda: troubles(client, skill) == {"limited": "paused"}, "the pause")
    assert [each["agent"] for each in mesh.cli("why", task.id).rows[0]["troubles"]] == ["limited"]
    offer("healthy", "echo healthy", "--retries", "0")
    assert task.result(PATIENCE_S) == "healthy"


def test_scores_move_the_work_to_the_better_agent(client, skill, offer):
    offer("wrong", "echo wrong")
    offer("right", "echo right")
    for issue in range(12):
        task = client.submit(skill, issue=issue)
        name = task.result(PATIENCE_S)
        assert client.feedback(task, score=name == "right")["agent"] == name
    assert {client.call(skill, issue=issue) for issue in range(12, 16)} == {"right"}


def test_a_task_goes_to_the_agent_that_has_the_label(client, skill, offer):
    offer("plain", "echo plain")
    offer("trusted", "sleep 0.1; echo trusted", "--label", "trusted")
    tasks = [client.options(requires=["trusted"]).submit(skill, issue=it) for it in range(4)]
    assert [task.result(PATIENCE_S) for task in tasks] == ["trusted"] * 4


def test_calls_can_wait_while_nobody_offers_the_skill(mesh, client, skill):
    with offered(mesh, skill, "--wait-for-workers", command="echo first") as first:
        assert client.call(skill) == "first"
        first.terminate()
        finish(first)
    task = client.submit(skill, issue=1)
    with offered(mesh, skill, "--wait-for-workers", command="echo second"):
        assert task.result(PATIENCE_S) == "second"


def test_quoting_agents_of_one_embedded_worker_share_the_tasks(tmp_path):
    together, tried = threading.Barrier(2, timeout=PATIENCE_S), []

    def coder(name, usd, error=None):
        agent = Agent(name)

        @agent.skill(slots=1)
        def fix(ctx: Context, issue: int) -> str:
            tried.append(name)
            if error:
                raise error
            time.sleep(2 * AHEAD_US / 1e6)  # Shorter tasks are sent ahead to an agent that is busy.
            together.wait()  # It passes only while both healthy agents work.
            return name

        agent.quote("fix")(lambda: Bid(usd=usd, seconds=60))
        return agent

    broken = coder("broken", 0.001, RuntimeError("logged out"))
    limited = coder("limited", 0.001, UsageLimit("used up", 3600))
    agents = (broken, limited, coder("ann", 0.01), coder("bob", 0.01))
    with embedded(*agents, dir=tmp_path / "mesh") as client:
        for pair in range(4):
            tasks = [client.submit("fix", issue=2 * pair + it) for it in range(2)]
            assert sorted(task.result(PATIENCE_S) for task in tasks) == ["ann", "bob"]
        assert troubles(client, "fix")["limited"] == "paused"
    assert tried.count("limited") == 1


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_last_attempts_that_wait_for_a_rival_outlive_the_loss_of_a_peer(tmp_path, number):
    with (
        local_mesh(tmp_path / "mesh", 3) as mesh,
        mesh.client("peer-1") as client,
        offered(mesh, "fix", "--peer", "peer-1", "--name", "broken", command="exit 1"),
        offered(
            mesh, "fix", "--peer", "peer-2", "--name", "healthy", "--slots", "1",
            command=HELD, cwd=tmp_path,
        ),
    ):  # fmt: skip
        until(lambda: "healthy" in [it["agent"] for it in client.agents()], "the rival")
        tasks = [client.submit("fix", issue=issue) for issue in range(12)]
        until(lambda: mesh.status("peer-2")["last_attempts"], "a last attempt to wait")
        mesh.signal("peer-3", number)
        until(lambda: mesh.state_of("peer-3", "peer-1") == "dead", "the loss to be noticed")
        (tmp_path / "go").touch()
        if number == signal.SIGSTOP:
            mesh.signal("peer-3", signal.SIGCONT)
        assert [task.result(PATIENCE_S) for task in tasks] == ["healthy"] * 12
