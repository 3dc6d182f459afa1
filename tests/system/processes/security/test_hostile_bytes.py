"""Whatever comes in on a peer's ports or its local socket, the mesh goes on serving."""

import os
import random
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
import trio

from mesh.local.ipc.codec import pack as pack_local
from mesh.local.messages import Hello, Submit
from mesh.runtime.transport import handshake, inbound, sockets
from mesh.runtime.transport.monitor import LinkEvent
from mesh.runtime.transport.sockets import Address
from protocols.wire import encode_frame
from tests.support.processes.intruders import Issuer, admitted, connected, other_mesh, shake_hands
from tests.support.processes.rig import PATIENCE_S, LocalMesh
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import bent, hello
from tests.support.transport.transport_rig import pack

MILLION = 1_000_000
ENDLESS_BYTES = 1 << 30
ARRAY_OF_A_MILLION = b"\xdd\x00\x0f\x42\x40"
TARGET = "peer-1"


@pytest.fixture(autouse=True)
def mesh_goes_on(probes: LocalMesh) -> Iterator[None]:
    """After each test: the same processes, all alive to each other, and tasks from end to end."""
    pids = [probes.pid(name) for name in probes.names()]
    yield
    with probes.client(TARGET) as client:
        for name in probes.names():
            assert client.options(to=name).call("echo", still="here") == {"still": "here"}
    assert [probes.pid(name) for name in probes.names()] == pids
    for name in probes.names():
        others = [other for other in probes.names() if other != name]
        assert {probes.state_of(other, seen_by=name) for other in others} == {"alive"}


async def test_a_good_credential_opens_the_door(probes: LocalMesh) -> None:
    keys = new_curve_keys()
    assert (
        await shake_hands(probes, TARGET, Issuer(probes.folder).chain(keys.public), keys)
        == "accepted"
    )


async def test_wrong_credentials_are_refused_with_the_reason(
    probes: LocalMesh, tmp_path: Path
) -> None:
    own, other = Issuer(probes.folder), other_mesh(tmp_path / "other")
    make: dict[str, Callable[[bytes], bytes]] = {
        "malformed": lambda public: b"",
        "other-mesh": other.chain,
        "expired": lambda public: own.chain(public, begins_in_s=-9000, ends_in_s=-5000),
        "not-yet-valid": lambda public: own.chain(public, begins_in_s=5000),
        "wrong-curve-key": lambda public: own.chain(new_curve_keys().public),
        "bad-signature": lambda public: bent(own.chain(public)),
    }
    for reason, credential in make.items():
        # A key that was turned away is not listened to for a while, so each has its own.
        keys = new_curve_keys()
        assert await shake_hands(probes, TARGET, credential(keys.public), keys) == reason


async def test_a_curve_key_that_does_not_match_the_peers_gets_no_connection(
    probes: LocalMesh,
) -> None:
    keys, wrong = new_curve_keys(), new_curve_keys()
    async with connected(probes, TARGET, keys, server_key=wrong.public) as stranger:
        assert await stranger.handshake() is not LinkEvent.READY


async def test_the_data_port_is_closed_to_whoever_did_not_pass_the_door(
    probes: LocalMesh,
) -> None:
    async with admitted(probes, TARGET):
        keys = new_curve_keys()
        address = await _data_address(probes)
        async with connected(probes, TARGET, keys, address) as stranger:
            assert await stranger.handshake() is not LinkEvent.READY


async def test_garbage_at_the_door_gets_no_answer(probes: LocalMesh, rng: random.Random) -> None:
    good = hello(Issuer(probes.folder).chain(new_curve_keys().public))
    for data in (
        b"",
        rng.randbytes(500),
        good[: len(good) // 2],
        good[:-1],
        ARRAY_OF_A_MILLION + b"\xc0" * 4000,
        b"\x91" * 4000,
        encode_frame(1, 1, (pack(1),)),
    ):
        async with connected(probes, TARGET, new_curve_keys()) as stranger:
            assert await stranger.handshake() is LinkEvent.READY
            stranger.send(data)
            assert await stranger.is_left_unanswered(0.01)


async def test_an_oversized_message_at_the_door_closes_the_connection(probes: LocalMesh) -> None:
    async with connected(probes, TARGET, new_curve_keys()) as stranger:
        assert await stranger.handshake() is LinkEvent.READY
        stranger.send(bytes(handshake.SOCKET_MESSAGE_LIMIT + 1))
        assert await stranger.next_event() is LinkEvent.LOST


async def test_garbage_at_the_data_port_is_dropped(probes: LocalMesh, rng: random.Random) -> None:
    frame = encode_frame(1, 1, (pack(["gossip.ping", 1]),))
    million = pack([1, 1]).replace(b"\x92", b"\x93", 1) + ARRAY_OF_A_MILLION
    async with admitted(probes, TARGET) as mallory:
        for data in (
            b"",
            rng.randbytes(2000),
            frame[: len(frame) // 2],
            million + b"\xc0" * MILLION,
            million,
            pack([-1, 1, []]),
            pack([2**63, 1, []]),
            b"\x91" * 100_000,
            encode_frame(1, 2, (b"\xdf\xff\xff\xff\xff",)),
            encode_frame(1, 3, (pack(["tasks.results", 1, [[None] * 9] * 100]),)),
            encode_frame(1, 4, (pack(["tasks.results", "x" * 100_000, []]),)),
        ):
            mallory.send(data)
        mallory.send(frame, frame, frame)
        await trio.sleep(0.05)


async def test_a_message_of_a_million_elements_is_not_taken(probes: LocalMesh) -> None:
    ack = b"\x92" + pack("tasks.results-ack") + ARRAY_OF_A_MILLION + b"\x01" * MILLION
    beat = b"\x94" + pack("tasks.beat") + b"\x01" + ARRAY_OF_A_MILLION + b"\xc0" * MILLION + b"\x90"
    async with admitted(probes, TARGET) as mallory:
        mallory.send(encode_frame(1, 1, (ack,)))
        mallory.send(encode_frame(1, 2, (beat,)))
        await trio.sleep(0.05)


async def test_a_message_without_an_end_does_not_fill_memory(probes: LocalMesh) -> None:
    peer = psutil.Process(probes.pid(TARGET))
    before, most = peer.memory_info().rss, 0
    for _ in range(2):
        async with admitted(probes, TARGET) as mallory:
            mallory.begin_without_end(ENDLESS_BYTES)
            with trio.move_on_after(PATIENCE_S) as lost:
                async with trio.open_nursery() as nursery:

                    async def watch_memory() -> None:
                        nonlocal most
                        while True:
                            most = max(most, peer.memory_info().rss)
                            await trio.sleep(0.01)

                    nursery.start_soon(watch_memory)
                    assert await mallory.next_event() is LinkEvent.LOST
                    nursery.cancel_scope.cancel()
            assert not lost.cancelled_caught
    # It is seen within two looks; what comes in that time, the line and CURVE decide.
    assert most - before < ENDLESS_BYTES / 4
    assert most > before


@pytest.mark.slow
@pytest.mark.parametrize("where", ["door", "data"])
async def test_a_message_of_a_million_parts_ends_its_connection(
    probes: LocalMesh, where: str
) -> None:
    peer = psutil.Process(probes.pid(TARGET))
    before = peer.memory_info().rss
    at = (
        connected(probes, TARGET, new_curve_keys()) if where == "door" else admitted(probes, TARGET)
    )
    async with at as mallory:
        if where == "door":
            assert await mallory.handshake() is LinkEvent.READY
        mallory.send_until_cut_off(*[b"\xc0"] * MILLION)
        assert await mallory.next_event() is LinkEvent.LOST
    assert peer.memory_info().rss - before < 64 * MILLION, "what a million parts weigh at least"


async def test_an_oversized_frame_closes_the_link_it_came_by(probes: LocalMesh) -> None:
    async with admitted(probes, TARGET) as mallory:
        mallory.send(bytes(inbound.SOCKET_MESSAGE_LIMIT + 1))
        assert await mallory.next_event() is LinkEvent.LOST


async def test_a_flood_does_not_keep_others_from_being_served(probes: LocalMesh) -> None:
    async def flood() -> None:
        async with admitted(probes, TARGET) as mallory:
            for sequence in range(1, MILLION):
                if mallory.has_room():
                    mallory.send(encode_frame(1, sequence, (pack(sequence),)))
                await trio.lowlevel.checkpoint()

    def serve() -> None:
        with probes.client(TARGET) as client:
            for number in range(10):
                assert client.call("echo", number=number) == {"number": number}

    async with trio.open_nursery() as nursery:
        nursery.start_soon(flood)
        await trio.to_thread.run_sync(serve)
        nursery.cancel_scope.cancel()


async def test_floods_that_break_off_end_nobody(
    probes: LocalMesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    """libzmq would end the peer, where a queue could be full: see `sockets.RECEIVE_HIGH_WATER`."""
    monkeypatch.setattr(sockets, "OUTGOING_HEARTBEAT_MS", 1)
    # With a new key each time, the peer would end new connections for the old key's backlog.
    keys = new_curve_keys()
    for _ in range(30):
        async with admitted(probes, TARGET, keys) as mallory:
            with trio.move_on_after(0.15):
                for sequence in range(1, MILLION):
                    if mallory.has_room():
                        mallory.send(encode_frame(1, sequence, (pack(sequence),)))
                    await trio.lowlevel.checkpoint()


async def test_what_is_not_zeromq_harms_nobody(probes: LocalMesh) -> None:
    for port in (probes.door(TARGET), await _data_address(probes)):
        for noise in (b"GET / HTTP/1.1\r\n\r\n", bytes(64), os.urandom(5000), b""):
            with socket.create_connection(Address.parse(port)) as raw:
                raw.sendall(noise)


def test_garbage_on_the_local_socket_ends_that_connection_alone(
    probes: LocalMesh, rng: random.Random
) -> None:
    greeted = pack_local(Hello(role="client", name="mallory"))
    submit = Submit(request=1, skill="echo", inputs=[])
    for data in (
        rng.randbytes(1000),
        b"\xff\xff\xff\xff",
        greeted + b"\x00\x00\x00\x05\xdd\x00\x0f\x42\x40",
        greeted + greeted,
        greeted + pack_local(submit)[:-1] + b"\xff" * 400,
        pack_local(submit),
        greeted[: len(greeted) // 2],
    ):
        with socket.socket(socket.AF_UNIX) as raw:
            raw.settimeout(10)
            raw.connect(str(probes.socket(TARGET)))
            raw.sendall(data)
            raw.shutdown(socket.SHUT_WR)
            while raw.recv(65536):
                pass


async def _data_address(mesh: LocalMesh) -> str:
    """Where the target's data port is, as its door tells."""
    keys = new_curve_keys()
    async with connected(mesh, TARGET, keys) as stranger:
        assert await stranger.handshake() is LinkEvent.READY
        stranger.send(hello(Issuer(mesh.folder).chain(keys.public)))
        answer = await stranger.answer()
    assert isinstance(answer, handshake.Accepted)
    return answer.data_address
