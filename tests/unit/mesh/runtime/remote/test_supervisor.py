"""Which links a worker keeps, and where it takes its attempts."""
# ruff: noqa: SLF001 - real links cannot be held in the moment before their first heartbeat

from concurrent.futures import Future
from unittest.mock import Mock

import pytest
import zmq

from mesh.local.ipc.codec import pack
from mesh.runtime.remote import handlers as handler_process
from mesh.runtime.remote import supervisor
from mesh.runtime.remote.link import Link, PeerGone
from mesh.runtime.remote.session import Session
from mesh.runtime.remote.wire import LEASE_S
from tests.support.processes.rig import PATIENCE_S, until


def dialled(worker, load, takes_attempts):
    link = Mock(load=load, takes_attempts=takes_attempts, ends_s=LEASE_S, closing="", doors=())
    link.outgoing, link.seen, link.is_moving = bytearray(), None, False
    worker._dialling = Future()
    worker._dialling.set_result(link)
    worker._keep_links()
    return link


@pytest.mark.parametrize("has_answered", [False, True])
def test_a_standby_is_kept_until_a_better_one_is_ready(monkeypatch, has_answered):
    monkeypatch.setattr(supervisor, "now", lambda: 0.0)
    monkeypatch.setattr(supervisor, "dial_in_thread", lambda *_: Future())
    handlers = Mock(is_idle=False, obstacle="", session=Session(), offer=lambda: b"")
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


@pytest.fixture
def moving(monkeypatch):
    """A worker with one attempt, an active link and a standby."""
    monkeypatch.setattr(supervisor, "now", lambda: 0.0)
    monkeypatch.setattr(supervisor, "dial_in_thread", lambda *_: Future())
    monkeypatch.setattr(handler_process, "fork_connected", Mock())
    monkeypatch.setattr(handler_process, "lifeline", Mock())
    handlers = handler_process.HandlerProcess([], [], may_fork=True)
    handlers.kill, handlers.is_registered = Mock(), True
    handlers._offer = {("hello", ""): b"hello", ("register", 0): b"register"}
    handlers.give(pack({"type": "run", "jobs": [{"job": 1, "task": "the task"}]}))
    worker = supervisor.Supervisor(Mock(doors=()), handlers, Mock(), Mock(), drain_s=60)
    with worker._wake, worker._woken, handlers.socket:
        worker._active = dialled(worker, 1, takes_attempts=True)
        dialled(worker, 1, takes_attempts=True)
        yield worker


def lose_all(worker, order=1):
    for link in worker._links[::order]:
        worker._lose(link, PeerGone("the peer is stopping"))
    worker._move()


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("is_draining", [False, True])
def test_a_worker_whose_standby_stops_too_goes_to_a_third_peer(moving, order, is_draining):
    handlers, moving._active.seen = moving._handlers, b"the vector"
    handlers.session.attempts[1].needs_vector = True
    lose_all(moving, order)
    assert not (is_draining and moving._has_drained())
    assert moving._dial_at < supervisor.REDIAL_S
    third = dialled(moving, 0, takes_attempts=False)
    moving._keep_handlers()
    moving._move()
    assert not third.outgoing
    third.takes_attempts = True
    moving._move()
    assert not handlers.kill.called
    assert third.outgoing.count(b"the task") == third.outgoing.count(b"the vector") == 1
    assert (b"goodbye" in third.outgoing.partition(b"register")[0]) == is_draining


def test_the_search_for_a_peer_ends_before_the_lease(moving, monkeypatch):
    handlers = moving._handlers
    lose_all(moving)
    assert not handlers.kill.called
    monkeypatch.setattr(supervisor, "now", lambda: LEASE_S - supervisor.STOP_S)
    moving._move()
    assert handlers.kill.called


@pytest.mark.parametrize("change", [{"ends_s": 0.0}, {"allows_moves": False}])
def test_there_is_no_search_after_the_lease_or_in_an_older_mesh(moving, change):
    handlers = moving._handlers
    moving._active.configure_mock(**change)
    lose_all(moving, -1)
    assert handlers.kill.called


@pytest.fixture
def closed_link():
    """A real link whose peer has closed the connection, which the worker has not noticed yet."""
    context, (public, secret) = zmq.Context.instance(), zmq.curve_keypair()
    with context.socket(zmq.ROUTER) as peer:
        peer.curve_secretkey, peer.curve_server = secret, True
        port = peer.bind_to_random_port("tcp://127.0.0.1")
        link = Link(context, f"tcp://127.0.0.1:{port}", public, Mock(changes=0))
        link.socket.connect(link.address)
        link.beat()
        assert peer.poll(PATIENCE_S * 1000)
    until(lambda: not link.socket.get(zmq.EVENTS) & zmq.POLLOUT, "the connection to end")
    link.ends_s, link.allows_moves = LEASE_S, True
    return link


def test_sending_to_a_dead_peer_does_not_end_the_lease_of_the_attempts(moving, closed_link):
    handlers, moving._links, moving._active = moving._handlers, [closed_link], closed_link
    closed_link.beat()
    assert closed_link.monitor.poll(PATIENCE_S * 1000)
    moving._relay({closed_link.monitor: zmq.POLLIN})
    assert not handlers.kill.called
    third = dialled(moving, 0, takes_attempts=True)
    moving._move()
    assert b"the task" in third.outgoing
