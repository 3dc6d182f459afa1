"""Which links a worker keeps."""
# ruff: noqa: SLF001 - real links cannot be held in the moment before their first heartbeat

from concurrent.futures import Future
from unittest.mock import Mock

import pytest

from mesh.runtime.remote import supervisor
from mesh.runtime.remote.link import PeerGone
from mesh.runtime.remote.session import Session
from mesh.runtime.remote.wire import LEASE_S


def dialled(worker, load, takes_attempts):
    link = Mock(load=load, takes_attempts=takes_attempts, ends_s=LEASE_S, closing="", doors=())
    link.outgoing = bytearray()
    worker._dialling = Future()
    worker._dialling.set_result(link)
    worker._keep_links()
    return link


@pytest.mark.parametrize("has_answered", [False, True])
def test_a_standby_is_kept_until_a_better_one_is_ready(monkeypatch, has_answered):
    monkeypatch.setattr(supervisor, "now", lambda: 0.0)
    monkeypatch.setattr(supervisor, "dial_in_thread", lambda *_: Future())
    handlers = Mock(is_idle=False, obstacle="", session=Session(), introduce=lambda seen: b"")
    worker = supervisor.Supervisor(Mock(doors=()), handlers, Mock(), Mock(), drain_s=1)
    with worker._wake, worker._woken:
        worker._active = dialled(worker, 5, takes_attempts=True)
        old, new = dialled(worker, 2, takes_attempts=True), dialled(worker, 0, takes_attempts=False)
        new.takes_attempts = has_answered
        worker._keep_links()
        worker._lose(worker._active, PeerGone("the worker moves to another peer"))
    assert not handlers.kill.called
    assert worker._active is (new if has_answered else old)
    assert old.close.called == has_answered
