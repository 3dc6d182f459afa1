"""A peer keeps descriptors for its files, and outlasts having none. All traffic is on loopback."""

import contextlib
import os
import resource
import socket
import sys

import psutil
import pytest

from mesh import MeshError, Refused
from tests.support.processes.rig import CREW, local_mesh, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it needs prlimit")
LIMIT = 256


@contextlib.contextmanager
def limited(pid, descriptors):
    before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (descriptors, before[1]))
    yield psutil.Process(pid)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, before)


def idle(stack, family, address):
    connection = stack.enter_context(socket.socket(family))
    connection.settimeout(60)
    connection.connect(address)
    return connection


def said_to(connection):
    connection.setblocking(False)
    try:
        return connection.recv(4096)
    except BlockingIOError:
        return b""


def test_idle_connections_at_every_port_leave_a_peer_room_for_its_files(tmp_path):
    with (
        local_mesh(tmp_path, 1) as mesh,
        mesh.client() as client,
        limited(mesh.pid("peer-1"), LIMIT) as peer,
        contextlib.ExitStack() as stack,
    ):
        client.ask("status")
        ports = [it.laddr.port for it in peer.net_connections("tcp") if it.status == "LISTEN"]
        assert len(ports) == 2
        for port in ports * 150:
            idle(stack, socket.AF_INET, ("127.0.0.1", port))
        until(lambda: peer.num_fds() < LIMIT * 0.6, "strangers to make room for each other")
        with mesh.client() as newcomer:
            assert newcomer.call("echo", text="hi") == {"text": "hi"}

        # Not only the last: a stranger that is dropped meanwhile makes room for one of them.
        clients = [idle(stack, socket.AF_UNIX, str(mesh.socket("peer-1"))) for _ in range(LIMIT)]
        until(lambda: any(b"ulimit" in said_to(it) for it in clients), "one to be turned away")
        assert client.blobs.get(client.blobs.put(data := os.urandom(300_000))) == data


@pytest.mark.slow
def test_a_peer_without_any_descriptor_goes_on_and_recovers(tmp_path):
    with local_mesh(tmp_path, 3, [CREW]) as mesh, mesh.client("peer-1") as client:
        pid, store = mesh.pid("peer-1"), mesh.folder.peer_folder("peer-1").board
        client.ask("status")
        assert not store.exists(), "the first rows are written later"
        with limited(pid, 3):
            for number in range(60):
                client.board.put(f"notes/{number}", "ants " * 8000)
            for fails in (lambda: client.blobs.put(b"x"), lambda: client.board.search(text="ants")):
                with pytest.raises(Refused, match="Too many open files"):
                    fails()
            assert not client.ask("reload", {"file": ""})[0]["replaced"]
            for worker in mesh.workers("peer-1"):
                worker.kill()
            mesh.kill("peer-2")
            mesh.start(["peer-2"])
            with contextlib.suppress(MeshError):
                client.tokens.create("ada", skills="*")
            assert not store.exists()
        until(store.exists, "the blackboard's rows to be written")
        until(lambda: mesh.workers("peer-1"), "its worker to start")
        until(lambda: mesh.state_of("peer-2", "peer-1") == "alive", "its link")
        assert client.blobs.get(client.blobs.put(b"x")) == b"x"
        assert len(client.board.search(text="ants", k=100)) == 60
        assert mesh.pid("peer-1") == pid
