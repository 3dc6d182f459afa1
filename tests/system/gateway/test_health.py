"""The health check of a gateway whose host has many peers."""

import asyncio
import threading

from mesh.gateway import health
from mesh.local.ipc.one_shot_request import NoAnswer
from tests.support.processes.rig import PATIENCE_S


def test_a_healthy_peer_is_found_while_many_frozen_ones_are_still_being_asked(
    monkeypatch, tmp_path
):
    timed_out = threading.Event()

    def ask(peer, timeout_s):
        if peer == "healthy":
            return {"state": "alive"}
        timed_out.wait(PATIENCE_S)
        timed_out.set()
        raise NoAnswer("frozen", refused=False)

    peers = [(name, name) for name in ["frozen"] * 40 + ["healthy"]]
    monkeypatch.setattr(health, "member_sockets", lambda folder: peers)
    monkeypatch.setattr(health, "ask_brief_status", ask)
    try:
        assert asyncio.run(health.any_peer_serves(tmp_path))
        assert not timed_out.is_set()
    finally:
        timed_out.set()
