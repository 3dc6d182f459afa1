"""Real workers with labels and prices, and a fleet that scales to zero."""

import contextlib
import os
import shutil
import signal

import httpx
import pytest

from tests.support.gateway.serving import served
from tests.support.processes.fleet import first_line, invite, started
from tests.support.processes.rig import AGENTS, PATIENCE_S, local_mesh, until

pytestmark = pytest.mark.slow


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:

        def start(token, name, *words, cost=0):
            (tmp_path / name).mkdir()
            (tmp_path / name / "cost").write_text(str(cost))
            file = shutil.copy(AGENTS / "elastic.py", tmp_path / name)
            worker = stack.enter_context(started(token, "--name", name, *words, agents=file))
            first_line(worker)
            return worker

        yield start


def test_workers_of_one_peer_keep_their_own_labels_and_prices(tmp_path, start):
    with local_mesh(tmp_path / "mesh", 1) as mesh, mesh.client() as client:
        token = invite(mesh)
        dear, cheap = start(token, "dear", cost=5), start(token, "cheap", cost=1)
        gpu = start(token, "gpu", "--label", "gpu", cost=9)
        for options in ({}, {"strategy": "least_loaded"}, {"strategy": "board"}, {"to": "peer-1"}):
            labelled = client.options(requires="gpu", **options)
            assert set(labelled.map("render", [{}] * 20)) == {gpu.pid}
        assert {client.call("render") for _ in range(10)} == {cheap.pid}
        assert mesh.status("peer-1")["labels"] == []

        call = client.submit("render", mark=str(tmp_path / "began"))
        until((tmp_path / "began").exists, "the attempt")
        rows = [(row["name"], row["labels"], row["running"]) for row in mesh.cli("workers").rows]
        assert rows == [("cheap", [], 1), ("dear", [], 0), ("gpu", ["gpu"], 0)]
        cheap.kill()
        assert call.result(PATIENCE_S) == dear.pid
        assert len(client.ask("workers")["workers"]) == 2


def test_agent_files_of_one_peer_keep_their_own_prices_across_a_crash_and_a_reload(tmp_path):
    files = []
    for name, cost in (("dear", "77"), ("cheap", "0.01")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "cost").write_text(cost)
        file = tmp_path / name / f"{name}.py"
        file.write_text((AGENTS / "elastic.py").read_text().replace("getppid", "getpid"))
        files.append(str(file))
    with local_mesh(tmp_path / "mesh", 1, files) as mesh, mesh.client() as client:

        def cheap_worker():
            limited = client.options(max_cost=1, retries=1, deadline=PATIENCE_S)
            (pid,) = set(limited.map("render", [{}] * 20))
            assert [client.call("render") for _ in range(20)].count(pid) >= 19
            return pid

        os.kill(cheap_worker(), signal.SIGKILL)
        second = cheap_worker()
        mesh.cli("reload", "--all")
        assert cheap_worker() != second
        task = client.submit("render")
        task.result(PATIENCE_S)
        assert [bid["cost"] for bid in client.why(task.id)["lots"][0]["bids"]] == [0.01, 77]


def test_prices_and_limits_hold_while_a_leader_is_frozen_and_killed(tmp_path, start):
    with local_mesh(tmp_path / "mesh", 3) as mesh:
        token = invite(mesh)
        start(token, "dear", cost=77)
        cheap = start(token, "cheap", "--slots", "4", cost=0.01)
        hosts = {row["peer"] for row in mesh.cli("workers").rows}
        victim = min(set(mesh.names()) - hosts)
        with mesh.client(min(hosts)) as client:

            def run(name, **limits):
                for number in range(20):
                    task = client.options(key=f"{name}-{number}-x", **limits).submit("render")
                    yield task.id, task.result(PATIENCE_S)

            before = dict(run("before"))
            assert list(before.values()).count(cheap.pid) >= 19
            lots = {task: client.why(task)["lots"] for task in before}
            mesh.signal(victim, signal.SIGSTOP)
            assert set(dict(run("frozen", max_cost=1)).values()) == {cheap.pid}
            mesh.kill(victim)
            assert list(dict(run("after")).values()).count(cheap.pid) >= 19
            assert {task: client.why(task)["lots"] for task in before} == lots
        bids = lots.popitem()[1][0]["bids"]
        assert {bid["agent"]: bid["cost"] for bid in bids} == {
            "elastic on cheap": 0.01,
            "elastic on dear": 77,
        }
        assert (
            mesh.cli("call", "render", "--max-cost", "0", expect=1).row["error"]["kind"]
            == "NoBidder"
        )


def test_a_peer_that_never_saw_a_worker_accepts_and_reports_its_work(tmp_path, start):
    with local_mesh(tmp_path / "mesh", 3) as mesh:
        mesh.cli("down", "peer-3")
        token = invite(mesh)
        first = start(token, "first")
        with mesh.client() as client:
            until(lambda: client.ask("backlog", {"skill": "render"})["skills"], "the skill")
            first.kill()
            until(lambda: not client.ask("workers")["workers"], "the worker to be gone")
        mesh.down()
        mesh.up()
        with mesh.client("peer-3") as client, served(mesh.path) as gateway:
            until(lambda: {"skill": "render@1", "peers": []} in client.ask("skills"), "the skill")
            calls = list(client.submit_many("render", [{}] * 5))
            assert mesh.cli("backlog", "render").row["queued"] == 5
            scaler = mesh.cli("token", "create", "keda", "--skills", "render", "--read-only").row
            headers = {"authorization": f"Bearer {scaler['token']}"}
            url = f"{gateway.url}/v1/backlog/render"
            row = httpx.get(url, headers=headers, trust_env=False, timeout=PATIENCE_S).json()
            assert (row["backlog"], row["complete"], row["wait_for_workers"]) == (5, True, True)
            assert not mesh.cli("backlog", "render", "--forget").row["wait_for_workers"]
            second = start(token, "second")
            assert {call.result(PATIENCE_S) for call in calls} == {second.pid}
        for name in mesh.names():
            with mesh.client(name) as client:
                assert [row["name"] for row in client.ask("workers")["workers"]] == ["second"]
