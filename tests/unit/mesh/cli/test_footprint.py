"""Each process imports only what it needs, because imports decide its memory and start-up time."""

import signal
import subprocess
import sys

import pytest

from tests.support.processes.fleet import first_line, invite
from tests.support.processes.rig import PATIENCE_S, local_mesh
from tests.unit.mesh.cli.loaded_modules import PROGRAM, python

AGENT = """\
import sys
from mesh import Agent

agent = Agent("modules")


@agent.skill
def modules() -> list[str]:
    return list(sys.modules)


@agent.skill(inline=True)
def peer_collects() -> bool:
    import gc

    return gc.isenabled()
"""
PEERS_OWN = {"jsonschema_rs", "sqlite3", "structlog", "trio", "mesh.core", "protocols.tasks"}


@pytest.fixture
def agent(tmp_path):
    (tmp_path / "looking.py").write_text(AGENT)
    return str(tmp_path / "looking.py")


@pytest.mark.parametrize(
    ("modules", "unwanted"),
    [
        (
            "mesh.runtime.process.launcher, mesh.runtime.process.serve_file",
            {*PEERS_OWN, "mesh.agent", "protocols.partitions"},
        ),
        pytest.param(
            "mesh.runtime.process.prefork",
            {"anyio", "typer", "mesh.agent.worker"},
            marks=pytest.mark.slow,
        ),
    ],
)
def test_what_starts_peers_leaves_out_what_it_may_not_need(modules, unwanted):
    _, _, loaded = python(f"import sys, {modules}; print('\\nloaded:', *sys.modules)")
    assert loaded & unwanted == set()


@pytest.mark.slow
@pytest.mark.processes
def test_a_peer_collects_garbage_once_it_has_started(tmp_path, agent):
    with local_mesh(tmp_path, 1, [agent]) as mesh, mesh.client() as client:
        assert client.call("peer_collects")


@pytest.mark.slow
@pytest.mark.processes
def test_the_two_processes_of_a_worker_do_not_import_each_others_libraries(tmp_path, agent):
    with local_mesh(tmp_path, 1) as mesh, mesh.client() as client:
        words = [sys.executable, "-c", PROGRAM, "worker", invite(mesh), "--json", "--agents", agent]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen(words, text=True, **pipes) as worker:
            try:
                first_line(worker)
                handlers = set(client.call("modules"))
                worker.send_signal(signal.SIGTERM)
                supervisor = set(worker.communicate(timeout=PATIENCE_S)[0].split())
            finally:
                worker.kill()
    watched = {*PEERS_OWN, "anyio", "asyncio", "cryptography", "zmq", "mesh.agent"}
    assert handlers & watched == {"mesh.agent"}
    assert supervisor & watched == {"cryptography", "zmq", "mesh.core"}
    of_core = {name for name in supervisor if name.startswith("mesh.core.")}
    assert of_core == {"mesh.core.bulk", "mesh.core.bulk.line_window"}
