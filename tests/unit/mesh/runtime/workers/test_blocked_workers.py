"""Real workers are reported while their event loops or their whole processes are blocked."""

import os
import signal
import time
from types import SimpleNamespace

import pytest

from mesh.agent import worker
from mesh.agent.embedded_worker import HostedAgent
from mesh.client import Client
from mesh.runtime.workers import blocked_workers
from protocols.signals import TroubleNoted
from protocols.tasks.commands import HostSkills
from tests.support.agents import tenants
from tests.support.clients.fake_peer import running_peer
from tests.support.processes.gates import TENANTS, Call
from tests.support.processes.rig import until


def last(peer, kind):
    return next((each for each in reversed(peer.driver.commands) if type(each) is kind), None)


@pytest.mark.parametrize("is_killed", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_sole_worker_is_reported_for_as_long_as_it_is_blocked(tmp_path, is_killed):
    with running_peer(tmp_path, files=[TENANTS]) as peer, Client(address=peer.socket) as client:
        blocking = Call(client, tmp_path, "blocks_loop").begun()
        until(lambda: ("leaves_thread", "1") in last(peer, HostSkills).blocked, "the report")
        assert f"{TENANTS}:" in last(peer, TroubleNoted).detail
        assert ("in_thread", "1") not in last(peer, HostSkills).blocked
        assert Call(client, tmp_path, "in_thread").finish() == blocking.pid
        if is_killed:
            os.kill(blocking.pid, signal.SIGKILL)
        else:
            behind = Call(client, tmp_path, "leaves_thread")
            assert blocking.finish() == behind.finish()
        until(lambda: not last(peer, HostSkills).blocked, "the end of the report")
        assert last(peer, TroubleNoted).detail == ""


def report(peer):
    return getattr(last(peer, TroubleNoted), "detail", "")


def test_an_embedded_worker_is_reported_too(tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "WAITING_S", 0.05)
    with running_peer(tmp_path) as peer, Client(address=peer.socket) as client:
        hosted = HostedAgent(tenants.agent, SimpleNamespace(socket=lambda: peer.socket))
        try:
            blocking = Call(client, tmp_path, "blocks_loop").begun()
            until(lambda: "tenants.py:" in report(peer), "the report")
            assert ("leaves_thread", "1") in last(peer, HostSkills).blocked
        finally:
            blocking.finish()
            until(lambda: not report(peer), "the end of the report")
            hosted.leave()
            hosted.close(time.monotonic())


def test_a_worker_is_reported_while_a_call_holds_the_interpreters_lock(tmp_path, monkeypatch):
    monkeypatch.setattr(blocked_workers, "SILENT_LOOKS", 2)
    with running_peer(tmp_path, files=[TENANTS]) as peer, Client(address=peer.socket) as client:
        holding = Call(client, tmp_path, "holds_lock").begun()
        until(lambda: "its worker tenants does not respond" in report(peer), "the report")
        holding.gate.with_suffix(".pipe").write_bytes(b"")
        holding.finish()
        until(lambda: not report(peer), "the end of the report")


@pytest.mark.slow
def test_a_worker_whose_handler_only_waits_is_not_reported(tmp_path, monkeypatch):
    looks, look = [], blocked_workers.BlockedWorkers.look
    monkeypatch.setattr(blocked_workers.BlockedWorkers, "look", lambda *it: looks.append(look(*it)))
    with running_peer(tmp_path, files=[TENANTS]) as peer, Client(address=peer.socket) as client:
        waiting = Call(client, tmp_path, "in_thread").begun()
        looks.clear()
        until(lambda: len(looks) > blocked_workers.SILENT_LOOKS + 2, "enough looks")
        waiting.finish()
        assert last(peer, TroubleNoted) is None
