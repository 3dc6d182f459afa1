"""Real workers say when their event loops are blocked."""

import os
import signal

import pytest

from mesh.client import Client
from protocols.signals import TroubleNoted
from protocols.tasks.commands import HostSkills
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
