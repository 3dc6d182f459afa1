"""`mesh ui` on a real peer, as far as plain HTTP shows; and what the page asks of peers."""

import json
import socket
import subprocess
import sys
import time

import httpx
import pytest

from mesh.telemetry import run_events
from tests.support.processes.rig import finish, local_mesh, start_cli, until
from tests.support.web.serving import NEWSROOM, served, with_token

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("ui"), 1, [NEWSROOM]) as made:
        yield made


def get(url):
    return httpx.get(url, trust_env=False, timeout=60)


def test_each_view_comes_with_its_data(mesh):
    with served(mesh.path) as (url, _), mesh.client() as client:
        run = client.submit("lay_out", story="Dykes")
        ballot = client.decide("fact_check", {"claim": "it floods"}).ballot
        client.board.deposit("trails/north")
        assert url.startswith("http://127.0.0.1:")
        for path, text in {
            "": run.id,
            f"runs/{run.id}": "question: Where does",
            "runs/unknown": "knows a task",
            "questions": "From 1 to 48",
            "mesh": "dictate@1",
            "decisions": "it floods",
            f"decisions/{ballot}": "mesh verify",
            "blackboard?text=NORTH": "trails/north",
        }.items():
            until(
                lambda path=path, text=text: text in get(with_token(url + path)).text,
                f"{text} at /{path}",
            )


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
def test_a_token_is_generated_and_required(mesh, host):
    server = mesh.start_cli("ui", "--host", host, "--port", "0")
    try:
        url = httpx.URL(json.loads(server.stdout.readline())["url"]).copy_with(host="127.0.0.1")
        assert get(url).status_code == 200
        assert get(url.copy_remove_param("token")).status_code == 401
    finally:
        server.terminate()
        assert ("without TLS" in finish(server).err) == (host == "0.0.0.0")


def test_a_port_in_use_and_a_weak_token_are_refused_with_advice(mesh):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        assert "try another --port" in mesh.cli("ui", "--port", port, expect=2).err
    weak = finish(start_cli("ui", "--dir", str(mesh.path), environ={"MESH_UI_TOKEN": "short"}))
    assert (weak.status, "16 or more" in weak.err) == (2, True)


def test_up_ends_with_the_line_that_opens_the_page(mesh):
    said = finish(start_cli("up", "--detach", "--dir", str(mesh.path))).out
    assert said.splitlines()[-1] == f"look: mesh ui --dir {mesh.path}"


def test_a_peer_masks_the_sensitive_parts_of_an_input(mesh):
    with mesh.client() as client:
        run = client.submit("sign_in", user="ada", password="correct-horse")
        assert client.why(run.id)["input"] == {"user": "ada", "password": "[sensitive]"}
        client.cancel(run.id)


def test_the_log_of_a_run_has_its_newest_lines_once(mesh, monkeypatch):
    monkeypatch.setattr(run_events, "LOG_LIMIT", 3)
    events, tasks = run_events.RunEvents(mesh.path), []

    def logged(to):
        events.read(tasks[:2], 0, to)
        return [entry.event["text"][-1] for entry in events.log]

    begun = time.time()
    with mesh.client() as client:
        for feed in "abc":  # each is tried twice
            run = client.submit("fetch_feed", feed=feed)
            run.outcome()
            tasks.append(run.id)
    assert logged(begun) == []
    until(lambda: logged(time.time()) == ["a", "b", "b"], "the lines")


def test_certificates_outlast_a_restart(mesh):
    with mesh.client() as client:
        decision = client.decide("fact_check", {"claim": "it lasts"})
    mesh.cli("down")
    mesh.up()
    with mesh.client() as client:
        newest = client.ask("certificates")[0]
        assert newest["certificate"] == decision.certificate
        assert newest not in client.ask("certificates", {"known": [newest["ballot"]]})


def test_the_page_loads_without_a_warning():
    command = [sys.executable, "-c", "import mesh.web.app"]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stderr == ""
