"""A peer's end of workers' links in virtual time, and their place at a real handshake port."""

import contextlib
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from mesh.local.grants import Grant
from mesh.local.ipc.codec import pack
from mesh.local.messages import NIL, Ended, JobEnd, LocalJob, Ping, Run
from mesh.runtime.access.tokens import unconfirmed
from mesh.runtime.local_server.connection import Flusher
from mesh.runtime.remote import service, wire
from mesh.runtime.remote.revocations import Revocations
from mesh.runtime.transport import handshake_port
from protocols.identity import Ed25519Keyring
from protocols.invitations.messages import Seed
from protocols.machine import SECOND_NS
from protocols.statements import Revocation
from protocols.tokens.proofs import unauthorized
from protocols.trust import Trust
from protocols.wire import seal
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import newcomer
from tests.support.transport.transport_rig import Authority, Neighbour, eventually

KEYRING, PEER_KEY = Ed25519Keyring(bytes(32), bytes(32)), b"p" * 32
ROOT = Ed25519Keyring(bytes([1]) * 32, Authority().root)


class Peer:
    """The service between a fake port, a fake registry of tokens and a fake local server."""

    def __init__(self, nursery):
        self.host = SimpleNamespace(spawn=nursery.start_soon, keyring=KEYRING)
        self.flusher = Flusher()
        self.sent, self.uses, self.connections = [], [], []
        self.refusal = None
        self.is_full = self.is_leaving = False
        self.doors = ()
        me = ("anna", Seed(PEER_KEY, "", PEER_KEY))
        self.trust, self.credential, self.leases = Trust(ROOT.peer), b"first", {}
        host = service.Host(
            self, self, self, lambda: me, lambda: self.credential, lambda: self.doors,
            lambda: self.is_leaving,
            self.trust, lambda task, attempt: self.leases[task],
            lambda task, attempt: task != "bound", lambda: b"vector",
            None, lambda skill, version: [],
        )  # fmt: skip
        self.service = service.WorkerService(host)

    def send_to_worker(self, route, frame):
        if not self.is_full:
            self.sent.append(wire.decode(frame, wire.FROM_PEER))
        return not self.is_full

    async def open(self, text, on_end, by_worker):
        if self.refusal:
            raise self.refusal
        self.uses.append(on_end)
        grant = Grant(name="w", workers=())
        return SimpleNamespace(grant=grant, close=lambda: self.uses.remove(on_end))

    async def serve_connection(self, connection):
        self.connections.append(connection)

    def hear(self, message, key="aa"):
        self.service.receive(key, b"route", wire.encode(message))

    async def attach(self, key="aa", signed_for=PEER_KEY, version=wire.VERSION):
        signature = KEYRING.sign(wire.DOMAIN, bytes.fromhex(key) + signed_for)
        self.hear(wire.Attach(version, "w", b"", KEYRING.peer, signature), key)
        await trio.sleep(0.01)
        return self.sent[-1]

    async def survives(self, seconds):
        for _ in range(seconds):
            self.hear(wire.Beat(0))
            await trio.sleep(1)
        return self.service.is_attached("aa")

    def refuse(self, refusal):
        self.refusal = refusal
        self.uses[0](refusal)


@contextlib.asynccontextmanager
async def attached():
    async with trio.open_nursery() as nursery:
        peer = Peer(nursery)
        assert isinstance(await peer.attach(), wire.Attached)
        yield peer
        nursery.cancel_scope.cancel()


async def test_a_silent_worker_is_forgotten_only_after_its_own_lease(autojump_clock):
    async with attached() as peer:
        await trio.sleep(wire.LEASE_S + 2)
        assert peer.service.is_attached("aa")
        await trio.sleep(16 - (wire.LEASE_S + 2))  # The manual promises about 15 seconds.
        assert (peer.service.is_attached("aa"), peer.uses) == (False, [])


async def test_timeouts_do_not_run_at_the_peer_while_its_worker_is_silent(autojump_clock):
    async with attached() as peer:
        delays = []
        peer.hear(wire.Data(b""))
        await trio.sleep(0.01)
        peer.connections[0].delayed = delays.append
        assert (await peer.survives(5), delays) == (True, [])
        await trio.sleep(2 * wire.SILENT_BEATS)
        assert sum(delays) == wire.SILENT_BEATS


async def test_a_link_outlasts_a_short_outage_of_the_registry_but_no_long_one(autojump_clock):
    async with attached() as peer:
        peer.refuse(unconfirmed())
        assert await peer.survives(40)
        peer.refusal = None
        assert await peer.survives(100)
        peer.refuse(unconfirmed())
        assert not await peer.survives(51)
        assert (peer.sent[-1].is_final, peer.sent[-1].is_moving) == (False, True)


@pytest.mark.parametrize(("state", "is_final"), [("expired", True), ("suspended", False)])
async def test_a_worker_waits_only_for_a_token_that_can_return(autojump_clock, state, is_final):
    async with attached() as peer:
        peer.refuse(unauthorized(state))
        assert not await peer.survives(1)
        assert peer.sent[-1].is_final == is_final


async def test_a_worker_with_a_wrong_signature_or_version_or_over_the_limit_is_turned_away(
    autojump_clock, monkeypatch
):
    async with attached() as peer:
        assert (await peer.attach("bb", signed_for=b"q" * 32)).is_final
        assert "upgrade" in (await peer.attach("bb", version=0)).reason
        monkeypatch.setattr(service, "LINKS_LIMIT", 1)
        assert "add more peers" in (await peer.attach("bb")).reason
        peer.hear(wire.Data(b"x"), "bb")
        assert await peer.survives(1)
        assert not peer.connections


async def test_a_draining_peer_keeps_only_workers_that_run_something(autojump_clock):
    async with attached() as peer:
        peer.hear(wire.Data(pack(Ping(request=1))))
        await peer.attach("bb")
        job = LocalJob(job=1, task="t", attempt=1, skill="a", version="1", input=NIL)
        peer.connections[0].send(Run(jobs=[job]))
        peer.is_leaving = True
        assert await peer.survives(2)
        assert not peer.service.is_attached("bb")


@pytest.mark.parametrize("task", ["t", "bound"])
async def test_a_draining_peer_sends_attempts_away_if_they_can_move(autojump_clock, task):
    async with attached() as peer:
        peer.hear(wire.Data(pack(Ping(request=1))))
        peer.hear(wire.Beat(0, load=5))
        await trio.sleep(0.01)
        job = LocalJob(job=1, task=task, attempt=1, skill="a", version="1", input=NIL)
        peer.connections[0].send(Run(jobs=[job]))
        peer.is_leaving = True
        await trio.sleep(1)
        assert (wire.Move(True) in peer.sent) == (task == "t")
        await peer.service.dismiss()
        assert wire.Move(True, is_last=True) in peer.sent


async def test_a_worker_is_told_why_its_link_is_closed(autojump_clock):
    async with attached() as peer:
        peer.hear(wire.Data(pack(Ping(request=1))))
        await trio.sleep(0.01)
        peer.connections[0].close_because("the peer is stopping", may_move=True)
        assert peer.sent[-1] == wire.Closed("the peer is stopping", is_moving=True)


@pytest.mark.parametrize(("standby_load", "moves"), [(0, 1), (1, 0)])
async def test_surplus_workers_move_once_a_peer_has_appeared(autojump_clock, standby_load, moves):
    async with attached() as peer:
        await peer.attach("bb")
        for key in ("aa", "bb"):
            peer.hear(wire.Data(pack(Ping(request=1))), key)
            peer.hear(wire.Beat(0, load=standby_load), key)
        await trio.sleep(1)
        peer.doors = (("tcp://127.0.0.1:1", PEER_KEY),)
        await trio.sleep(1)
        assert peer.sent.count(wire.Move(False)) == moves


async def test_a_workers_lease_ends_with_that_of_its_exclusive_attempt(autojump_clock, monkeypatch):
    monkeypatch.setattr(service, "time", SimpleNamespace(monotonic_ns=lambda: 100 * SECOND_NS))
    async with attached() as peer:
        peer.hear(wire.Data(pack(Ping(request=1))))
        assert await peer.survives(1)
        peer.sent.clear()
        peer.leases["t"] = 103 * SECOND_NS
        job = LocalJob(
            job=1, task="t", attempt=1, skill="a", version="1", input=NIL, fencing_token=9
        )
        peer.connections[0].send(Run(jobs=[job]))
        assert peer.sent[0] == wire.Beat(0, 3 + service.EXCLUSIVE_GRACE_S, 1)
        peer.leases["t"] = 106 * SECOND_NS
        peer.hear(wire.Beat(1))
        assert peer.sent[-1] == wire.Beat(1, 6 + service.EXCLUSIVE_GRACE_S, 1)
        peer.connections[0].screen(Ended(ends=[JobEnd(job=1, status="ok")]))
        assert peer.sent[-1] == wire.Beat(1, wire.LEASE_S, 1)


async def test_a_worker_is_told_once_of_a_renewal_and_of_each_revocation(autojump_clock):
    async with attached() as peer:
        peer.sent.clear()
        peer.credential = b"renewed"
        for serial in range(wire.STATEMENTS_PER_FRAME + 1):
            said = Revocation(b"", serial + 1, "", 0)
            peer.trust.restore(said, seal(ROOT, said))
        await trio.sleep(3)
        identity, first, second = peer.sent
        assert identity == wire.Identity(b"renewed")
        assert first.envelopes + second.envelopes == tuple(peer.trust.statements.values())
        await peer.attach("bb")
        assert peer.sent[3:-1] == [identity, first, second]


def test_a_worker_believes_only_revocations_that_an_authority_has_signed():
    known, said = Revocations(ROOT.peer, ROOT), Revocation(PEER_KEY, 0, "", 0)
    chain = Authority().chain(PEER_KEY, PEER_KEY)
    by_stranger = seal(Ed25519Keyring(bytes(32), ROOT.peer), said)
    known.learn([by_stranger, replace(by_stranger, author=ROOT.peer)])
    assert known.verify(chain).subject == PEER_KEY
    known.learn([seal(ROOT, said)])
    assert known.refusal(chain).kind == "revoked"


async def test_a_worker_cannot_send_more_than_its_window(autojump_clock):
    async with attached() as peer:
        peer.hear(wire.Data(bytes(wire.WINDOW_BYTES)))
        assert await peer.survives(1)
        peer.hear(wire.Data(b"x"))
        assert peer.connections[0].closed


async def test_frames_wait_in_order_for_a_full_queue_up_to_a_limit(autojump_clock):
    async with attached() as peer:
        for number in range(3):
            peer.is_full = number == 0
            peer.hear(wire.Beat(number))
        await trio.sleep(1)
        assert peer.sent[-3:] == [wire.Beat(it, load=0) for it in range(3)]
        peer.is_full = True
        for _ in range(service.UNSENT_LIMIT + 1):
            peer.hear(wire.Beat(0))
        assert not peer.service.is_attached("aa")


async def test_the_limits_of_a_handshake_do_not_apply_to_an_attached_worker():
    anna, frames, gone = Neighbour(Authority(), 2, {}), [], []
    workers = SimpleNamespace(
        is_attached=lambda key: not gone,
        receive=lambda key, route, frame: frames.append(frame),
        disconnected=gone.append,
    )
    async with anna.up(), newcomer(new_curve_keys(), anna) as worker:
        anna.transport.door.accept_workers(workers, bytes(32))
        for count in range(1, 2 * handshake_port.BYTES_LIMIT // 4000):
            worker.send(bytes(4000))
            await eventually(lambda count=count: len(frames) == count)
        await trio.sleep(3 * handshake_port.LOOK_EVERY_S)
        assert (gone, anna.transport.counters().handshakes.ended) == ([], 0)
        worker.hang_up()
        await eventually(lambda: gone == [worker.key])


async def test_no_worker_arrives_at_a_peer_that_has_begun_to_stop(autojump_clock):
    async with attached() as peer:
        peer.service.begin_leaving()
        peer.hear(wire.Data(b"x"))
        await trio.sleep(0.01)
        assert (peer.sent[-1].is_moving, peer.connections) == (True, [])
