"""The first worker of a file is forked from its peer, and its agents do not notice."""

import os
import sys
from pathlib import Path

import psutil
import pytest

from mesh import TaskFailed
from protocols.errors import ConfigurationError
from tests.support.processes.rig import LocalMesh, local_mesh, until

AGENT = """
import gc, multiprocessing, os, resource, signal, sys, threading
from concurrent.futures import ProcessPoolExecutor
from mesh import Agent

SIGNALS = [str(signal.getsignal(number)) for number in signal.valid_signals()]
THREADS = threading.active_count()
FILES = sorted(set(os.listdir("/dev/fd")))
agent = Agent("looking", memory="60MB")


@agent.skill
def look() -> dict:
    return {
        "arguments": sys.argv,
        "main": sys.modules["__main__"].__spec__.name,
        "path": sys.path,
        "ours": sorted(name for name in sys.modules if name.startswith("protocols")),
        "collector": [gc.isenabled(), gc.get_threshold()],
        "signals": SIGNALS,
        "threads": THREADS,
        "files": FILES,
        "streams": [os.fstat(number).st_ino for number in range(3)],
        "limit": resource.getrlimit(resource.RLIMIT_NOFILE),
        "leads": os.getsid(0) == os.getpid(),
        "environment": dict(os.environ),
    }


@agent.skill
def is_forked() -> bool:
    return "zmq" in sys.modules


@agent.skill
def spawn() -> int:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(abs, -3).result()


@agent.skill(retries=0)
def hold(megabytes: int) -> int:
    held = b"x" * (megabytes << 20)
    threading.Event().wait(0.2 if megabytes < 60 else 20)
    return len(held) >> 20


@agent.skill
def imported(name: str, folder: str = "") -> str:
    sys.path.insert(0, folder or sys.path[0])
    return __import__(name, fromlist=["WHOSE"]).WHOSE
"""
ON_LINUX = sys.platform == "linux"


def write_agent(folder: Path, text: str = AGENT) -> str:
    folder.mkdir()
    (folder / "looking.py").write_text(text)
    return str(folder / "looking.py")


def test_a_forked_worker_finds_all_as_a_new_interpreter_does(tmp_path: Path) -> None:
    secrets = tmp_path / "secrets.toml"
    secrets.write_text("")
    mesh = LocalMesh(tmp_path / ".mesh")
    mesh.create(1, [write_agent(tmp_path / "agents")])
    mesh.folder.update_peer("peer-1", secrets=str(secrets))
    try:
        mesh.up()
        with mesh.client() as client:
            assert client.call("is_forked") == ON_LINUX
            assert len(mesh.workers("peer-1")) == 1, "`ps` shows it as a worker"
            forked = client.call("look")
            assert client.call("spawn") == 3
            mesh.cli("reload", "--all")
            assert not client.call("is_forked")
            assert client.call("look") == forked
        assert forked["environment"]["MESH_SECRETS_FILE"] == str(secrets)
    finally:
        mesh.down()


def test_memory_that_a_forked_worker_shares_with_its_peer_does_not_count_against_its_limit(
    tmp_path: Path,
) -> None:
    with (
        local_mesh(tmp_path, 1, [write_agent(tmp_path / "agents")]) as mesh,
        mesh.client() as client,
    ):
        assert client.call("hold", megabytes=30) == 30
        with pytest.raises(TaskFailed, match="over its limit"):
            client.call("hold", megabytes=90)


def test_an_agents_modules_may_have_the_names_of_a_peers(tmp_path: Path) -> None:
    beside, apart = write_agent(tmp_path / "beside"), write_agent(tmp_path / "apart")
    (tmp_path / "beside" / "outcome.py").write_text("WHOSE = 'beside'")
    (tmp_path / "library" / "protocols").mkdir(parents=True)
    (tmp_path / "library" / "protocols" / "__init__.py").write_text("")
    (tmp_path / "library" / "protocols" / "wire.py").write_text("WHOSE = 'library'")
    agents = [f"{beside}@peer-1", f"{apart}@peer-2"]
    with local_mesh(tmp_path, 2, agents) as mesh, mesh.client() as client:
        one, two = client.options(to="peer-1"), client.options(to="peer-2")
        assert one.call("imported", name="outcome") == "beside"
        folder = str(tmp_path / "library")
        assert two.call("imported", name="protocols.wire", folder=folder) == "library"
        assert [one.call("is_forked"), two.call("is_forked")] == [False, ON_LINUX]


def test_a_forked_worker_ends_with_its_peer_and_holds_none_of_its_locks(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 1, [write_agent(tmp_path / "agents")]) as mesh:
        (worker,) = mesh.workers("peer-1")
        worker.suspend()  # so that it cannot see its socket close
        mesh.kill("peer-1")
        until(lambda: has_ended(worker), "the worker to end")
        mesh.up()


def test_none_is_left_of_a_peer_that_does_not_start(tmp_path: Path) -> None:
    mesh = LocalMesh(tmp_path / ".mesh")
    mesh.create(1, [write_agent(tmp_path / "agents")])
    mesh.folder.peer_folder("peer-1").journal.write_bytes(os.urandom(8192))
    try:
        with pytest.raises(ConfigurationError, match="damaged"):
            mesh.up()
        assert mesh.leftovers() == []
    finally:
        mesh.down()


def has_ended(process: psutil.Process) -> bool:
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
