"""Real workers whose network fails silently, or whose peer has been revoked."""

import contextlib
import signal
from functools import partial

import psutil
import pytest
import trio
from msgspec.structs import replace

from mesh.runtime.access.worker_token import read_token
from mesh.runtime.transport.address import Address
from mesh.storage import authorities
from protocols.identity import peer_of_text
from tests.support.processes.fleet import began, first_line, invite, started, working
from tests.support.processes.rig import local_mesh, until

pytestmark = pytest.mark.slow


class Cable:
    """A proxy on loopback. Once it is cut, it carries nothing, not even a connection's end."""

    def __init__(self, port):
        self.port = port
        self.is_cut = False

    async def serve(self, near):
        far = await trio.open_tcp_stream("127.0.0.1", self.port)
        async with far, trio.open_nursery() as both:
            both.start_soon(self.carry, near, far)
            both.start_soon(self.carry, far, near)

    async def carry(self, source, target):
        with contextlib.suppress(trio.BrokenResourceError):
            async for data in source:
                if not self.is_cut:
                    await target.send_all(data)


@pytest.mark.parametrize(
    ("prefix", "options", "inputs"),
    [("", {"exclusive": "book"}, {}), ("desk_", {}, {"key": "a"})],
    ids=["exclusive", "actor"],
)
async def test_a_cancelled_attempt_is_killed_before_its_key_passes_on(
    tmp_path, nursery, prefix, options, inputs
):
    def work():
        token = invite(mesh)
        (key,) = dict(read_token(token).doors).values()
        far = replace(read_token(token), doors=((door, key),)).text()
        with working(far, "--label", "far"), working(token, "--label", "near"):
            held = partial(client.options, **options)
            first = held(requires="far").submit(f"{prefix}held", folder=str(tmp_path), **inputs)
            (pid,) = began(tmp_path)
            second = held(requires="near").submit(f"{prefix}is_running", pid=pid, **inputs)
            cable.is_cut = True
            first.cancel()
            assert second.result(60) is False

    with local_mesh(tmp_path / "mesh", 1) as mesh, mesh.client() as client:
        cable = Cable(Address.parse(mesh.door("peer-1")).port)
        (listener,) = await nursery.start(partial(trio.serve_tcp, cable.serve, 0, host="127.0.0.1"))
        door = f"tcp://127.0.0.1:{listener.socket.getsockname()[1]}"
        await trio.to_thread.run_sync(work)


def test_a_worker_leaves_a_peer_that_has_not_heard_of_its_own_revocation(tmp_path):
    with local_mesh(tmp_path, 3) as mesh:
        revoked = peer_of_text(mesh.status("peer-3")["id"])
        revocation = authorities.root(mesh.folder).revocation(revoked, 0, "")
        with (
            started(invite(mesh), "--connect", mesh.door("peer-3")) as worker,
            mesh.client("peer-1") as client,
        ):
            assert first_line(worker)["peer"] == "peer-3"
            until(lambda: len(psutil.Process(worker.pid).net_connections()) == 2, "the standby")
            mesh.signal("peer-3", signal.SIGSTOP)
            try:
                client.ask("proclaim", {"statement": revocation})
                assert "left peer-3: the credential was revoked" in worker.stderr.readline()
                assert "takes work" in worker.stderr.readline()
            finally:
                mesh.kill("peer-3")
