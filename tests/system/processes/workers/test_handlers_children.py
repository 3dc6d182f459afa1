"""What signals do to handlers, and to the processes that they start."""

import os
import signal

import psutil
import pytest

from tests.support.processes.fleet import first_line, invite, started
from tests.support.processes.rig import PATIENCE_S, finish, local_mesh, until

AGENT = """
import multiprocessing, os, subprocess, time
from mesh import Agent
agent = Agent("parent")

@agent.skill
def spawn() -> int:
    return subprocess.Popen(["sleep", "120"]).pid

@agent.skill(retries=0)
def terminate_all() -> list[int]:
    spawned = subprocess.Popen(["sleep", "120"])
    forked = multiprocessing.get_context("fork").Process(target=time.sleep, args=[120])
    forked.start()
    for pid in (forked.pid, spawned.pid, os.getppid(), os.getpid()):
        os.kill(pid, 15)
    forked.join()
    return [forked.exitcode, spawned.wait()]
"""
on_linux = pytest.mark.skipif(not psutil.LINUX, reason="only Linux has F_SETSIG")


@pytest.fixture
def agents(tmp_path):
    (tmp_path / "parent.py").write_text(AGENT)
    return str(tmp_path / "parent.py")


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def assert_child_dies_with(victim, mesh):
    with mesh.client() as client:
        child = client.call("spawn")
    assert not has_ended(child)
    os.kill(victim, signal.SIGKILL)
    until(lambda: has_ended(child), "the handler's child to end")


def test_sigterm_to_all_processes_drains_the_handlers_and_ends_their_children(tmp_path, agents):
    with local_mesh(tmp_path, 1) as mesh, started(invite(mesh), agents=agents) as worker:
        first_line(worker)
        with mesh.client() as client:
            assert client.submit("terminate_all").result(PATIENCE_S) == [-signal.SIGTERM] * 2
        assert finish(worker).status == 0


@on_linux
def test_a_killed_worker_leaves_no_child_of_a_handler(tmp_path, agents):
    with local_mesh(tmp_path, 1) as mesh, started(invite(mesh), agents=agents) as worker:
        assert_child_dies_with(first_line(worker)["pid"], mesh)


@on_linux
def test_a_killed_peer_leaves_no_child_of_a_handler(tmp_path, agents):
    with local_mesh(tmp_path, 1, [agents]) as mesh:
        assert_child_dies_with(mesh.pid("peer-1"), mesh)
