"""Clients wait for a peer that is being restarted or is embedded, and for no other."""

import fcntl
import os
import time
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest

from mesh import AsyncClient, Client, NoPeer, Refused
from mesh.cli.data import decisions, topics
from mesh.cli.tasks import call_and_submit, tasks
from mesh.client import transport
from mesh.client.core import ClientCore
from mesh.client.homes import Homes
from mesh.local.ipc.discovery import (
    RESTART_S,
    RESTARTING_FILE,
    STARTING_S,
    is_restarting,
    note_restart,
)
from mesh.local.ownership import SUPERVISOR_LOCK, open_lock
from mesh.runtime.process import launcher
from mesh.storage.lock import FolderLock
from tests.support.processes.rig import finish, until
from tests.support.processes.supervised import created, served


def test_the_wait_for_a_restart_is_limited(tmp_path):
    folder = launcher.prepare(tmp_path / "mesh", 1, [])
    place = folder.peer_folder("peer-1").path

    def is_awaited_after(seconds):
        os.utime(place / RESTARTING_FILE, (0, time.time() - seconds))
        return is_restarting(folder.path)

    assert not is_restarting(folder.path)
    note_restart(place, is_expected=True)
    assert is_restarting(folder.path)
    with FolderLock(place):
        assert is_awaited_after(RESTART_S + 1)
        assert not is_awaited_after(STARTING_S + 1)
    assert not is_awaited_after(RESTART_S + 1)
    with pytest.raises(NoPeer):
        Client(folder.path)


def test_a_frozen_peer_is_awaited_for_a_while_if_it_is_embedded(tmp_path, monkeypatch):
    homes, silent, lost = Homes(folder=tmp_path), {"a": TimeoutError()}, time.monotonic() - 35
    with open_lock(tmp_path / SUPERVISOR_LOCK) as supervisor:
        homes.failed(silent)
        assert homes.hopeless_at(lost, 0) == max(lost, 0)
        assert "mesh up" in homes.summary(silent)
        fcntl.flock(supervisor, fcntl.LOCK_SH)
        homes.failed(silent)
        assert homes.hopeless_at(lost, 0) > lost + 34
        first = homes.hopeless_at(lost, 0)
        monkeypatch.setattr("mesh.client.homes.FROZEN_S", 0)
        homes.failed(silent)
        assert homes.hopeless_at(lost, 0) <= first
        assert "mesh up" not in homes.summary(silent)


LIMITED = {
    "client": lambda at: Client(at, restart_timeout=0.01),
    "call --wait": lambda at: call_and_submit.call("echo", wait=0.0, deadline=600, folder=at),
    "call --deadline": lambda at: call_and_submit.call("echo", deadline=0.01, folder=at),
    "submit": lambda at: call_and_submit.submit("echo", deadline=0.01, folder=at),
    "stream": lambda at: call_and_submit.read_stream("a", wait=0.01, folder=at),
    "task": lambda at: tasks.task("a", wait=True, timeout=0.01, folder=at),
    "publish": lambda at: topics.publish("a", patience=0.01, folder=at),
    "decide": lambda at: decisions.decide("echo", deadline=0.01, folder=at),
}


@pytest.mark.parametrize("name", LIMITED)
def test_a_time_limit_ends_the_wait_for_a_restart(tmp_path, name):
    folder = launcher.prepare(tmp_path / "mesh", 1, [])
    note_restart(folder.peer_folder("peer-1").path, is_expected=True)
    with pytest.raises(NoPeer):
        LIMITED[name](folder.path)
    assert is_restarting(folder.path)


@pytest.mark.slow
def test_new_clients_and_commands_wait_for_a_restart(tmp_path):
    mesh = created(tmp_path)

    def call():
        with mesh.client() as client:
            return client.call("echo", a=1)

    async def call_async():
        async with AsyncClient(mesh.path) as client:
            return await client.call("echo", a=1)

    with served(mesh) as (process, _):
        process.terminate()
        assert process.wait(30) == 0
    with ThreadPoolExecutor() as pool:
        calls = pool.submit(call), pool.submit(anyio.run, call_async)
        commands = mesh.start_cli("submit", "echo"), mesh.start_cli("tasks")
        with served(mesh) as (process, _):
            assert [finish(each).status for each in commands] == [0, 0]
            assert [each.result(60) for each in calls] == [{"a": 1}] * 2
            assert not is_restarting(mesh.path)
            process.terminate()
            assert process.wait(30) == 0
    mesh.cli("down")
    assert not is_restarting(mesh.path)


@pytest.mark.slow
@pytest.mark.parametrize("by_supervisor", [True, False])
def test_a_peer_that_stays_away_has_refused_as_draining(tmp_path, monkeypatch, by_supervisor):
    mesh = created(tmp_path)
    with ThreadPoolExecutor() as pool, served(mesh) as (process, get), mesh.client() as client:
        with mesh.client() as other:
            other.submit("sleep", seconds=60)
        until(lambda: mesh.status("peer-1")["work"]["running"], "something to drain")
        pool.submit(process.terminate if by_supervisor else mesh.down)
        until(lambda: get("/readyz")[0] == 503, "the peer to begin stopping")
        monkeypatch.setattr(transport, "FAIL_OVER_S", 0.05)
        keep_or_refuse = ClientCore.all_are_draining

        def end_peer(core):
            process.kill()
            process.wait()
            keep_or_refuse(core)

        monkeypatch.setattr(ClientCore, "all_are_draining", end_peer)
        with pytest.raises(Refused) as refused:
            client.call("echo")
        assert refused.value.kind == "Draining"
        assert (refused.value.retry_after is not None) == by_supervisor
