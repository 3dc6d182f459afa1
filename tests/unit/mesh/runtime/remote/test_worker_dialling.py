"""A worker that has just started learns of revocations before it uses its first link."""

import contextlib
import socket
import threading

import pytest
import zmq

from mesh.runtime.access.worker_token import WorkerToken
from mesh.runtime.remote import dialling, wire
from mesh.runtime.remote.link import LinkLost
from protocols.identity import Ed25519Keyring
from protocols.statements import Revocation
from protocols.wire import seal
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.transport_rig import Authority

ROOT = Ed25519Keyring(bytes([1]) * 32, Authority().root)


class Peer:
    """Accepts every worker on a loopback port. Its id is its CURVE key."""

    def __init__(self, context, name):
        keys = new_curve_keys()
        self.name, self.key, self.revoked, self.others = name, keys.public, [], ()
        self.socket = context.socket(zmq.ROUTER)
        self.socket.curve_server, self.socket.curve_secretkey = True, keys.secret
        self.address = f"tcp://127.0.0.1:{self.socket.bind_to_random_port('tcp://127.0.0.1')}"
        self.door = (self.address, self.key)
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        with contextlib.suppress(zmq.ContextTerminated):
            while True:
                route, frame = self.socket.recv_multipart()
                if isinstance(wire.decode(frame, wire.FROM_WORKER), wire.Attach):
                    said = tuple(seal(ROOT, Revocation(it.key, 0, "", 0)) for it in self.revoked)
                    for message in (
                        wire.Identity(Authority().chain(self.key, self.key)),
                        wire.Statements(said),
                        wire.Attached(self.name, 0, self.others),
                    ):
                        self.socket.send_multipart([route, wire.encode(message)])
        self.socket.close(0)


@pytest.fixture
def peers():
    context = zmq.Context()
    yield [Peer(context, name) for name in ("anna", "bert", "carl")]
    context.term()


def first_peer(*doors):
    """Return the peer that a new worker ends up with, if it tries the first address first."""
    dialler = dialling.Dialler(WorkerToken(ROOT.peer, b"", bytes(32), doors), "w", [doors[0][0]])
    try:
        link = dialler.dial({})
    except LinkLost:
        link = dialler.dial({})  # The supervisor tries again too.
    link.close()
    return link.peer


def test_revoked_peers_that_name_only_each_other_get_no_worker(peers):
    anna, bert, carl = peers
    anna.others = bert.others = (anna.door, bert.door)
    assert first_peer(anna.door, bert.door, carl.door) == "anna"
    carl.revoked = [anna, bert]
    assert first_peer(anna.door, bert.door, carl.door) == "carl"


def test_a_worker_also_asks_peers_that_are_newer_than_its_token(peers):
    anna, bert, _ = peers
    anna.others, bert.revoked = (bert.door,), [anna]
    assert first_peer(anna.door) == "bert"


def test_a_peer_cannot_hide_its_revocation_by_discrediting_the_others(peers):
    anna, bert, _ = peers
    anna.revoked, bert.revoked = [bert], [anna]
    with pytest.raises(LinkLost, match="revoked"):
        first_peer(anna.door, bert.door)


def test_the_addresses_of_the_token_come_first_within_the_limit(peers, monkeypatch):
    monkeypatch.setattr(dialling, "SURVEY_LIMIT", 1)
    anna, bert, carl = peers
    anna.others, carl.revoked = (carl.door,), [anna]
    assert first_peer(anna.door, bert.door) == "anna"


def test_a_silent_address_does_not_keep_a_worker_from_working(peers, monkeypatch):
    monkeypatch.setattr(dialling, "SURVEY_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        door = (f"tcp://127.0.0.1:{silent.getsockname()[1]}", peers[1].key)
        assert first_peer(peers[0].door, door) == "anna"
