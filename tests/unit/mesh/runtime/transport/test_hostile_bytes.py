"""Whatever comes in on either port, the peer goes on serving the others."""

import contextlib
import os
import socket as os_socket

import msgspec
import pytest
import trio

from mesh.runtime.transport import handshake, inbound, inbound_limits, zap
from mesh.runtime.transport.handshake import Accepted, decode_answer
from mesh.runtime.transport.monitor import LinkEvent
from mesh.runtime.transport.sockets import Address
from protocols.wire import FRAME_LIMIT, encode_frame
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import Stranger, hello, newcomer, stranger
from tests.support.transport.transport_rig import eventually, pack
from tests.unit.mesh.runtime.transport.intrusion import (
    MALLORY,
    admitted,
    admitted_keys,
    inside,
    pair,
    still_serves,
)

ARRAY_OF_A_MILLION = b"\xdd\x00\x0f\x42\x40"


AT_THE_DOOR = {
    "nothing": b"",
    "garbage": bytes(range(256)),
    "half a hello": hello(b"x" * 100)[:50],
    "a million elements": ARRAY_OF_A_MILLION + b"\xc0" * 4000,
    "deep": b"\x91" * 4000,
    "a wrong type": pack(["door.hello", "one", 1, [], b""]),
    "too many features": pack(["door.hello", 1, 1, ["f"] * 17, b""]),
    "too long a credential": pack(["door.hello", 1, 1, [], bytes(2049)]),
    "a frame": encode_frame(1, 1, (pack(1),)),
}


@pytest.mark.parametrize("what", AT_THE_DOOR)
async def test_what_is_no_hello_is_counted_and_not_answered(what: str) -> None:
    async with pair() as (anna, bert):
        async with newcomer(new_curve_keys(), anna) as knocking:
            knocking.send(AT_THE_DOOR[what])
            await eventually(lambda: anna.transport.counters().handshakes.unreadable == 1)
            assert await knocking.is_left_unanswered(0.02)
        await still_serves(anna, bert)


async def test_an_oversized_message_closes_the_strangers_connection_at_the_door() -> None:
    async with pair() as (anna, bert):
        async with newcomer(new_curve_keys(), anna) as knocking:
            knocking.send(bytes(handshake.SOCKET_MESSAGE_LIMIT + 1))
            assert await knocking.next_event() is LinkEvent.LOST
        await still_serves(anna, bert)


async def test_a_hello_in_parts_is_not_taken() -> None:
    async with pair() as (anna, bert):
        keys = new_curve_keys()
        async with newcomer(keys, anna) as knocking:
            knocking.send(hello(anna.authority.chain(MALLORY, keys.public)), b"more", b"and more")
            await eventually(lambda: anna.transport.counters().handshakes.unreadable == 1)
            assert await knocking.is_left_unanswered(0.02)
        await still_serves(anna, bert)


async def test_a_routing_id_means_nothing_at_the_door() -> None:
    async with pair() as (anna, bert):
        async with newcomer(new_curve_keys(), anna, b"x") as first:
            first.send(hello(b"bad"))
            await first.answer()
            keys = new_curve_keys()
            async with newcomer(keys, anna, b"x") as second:
                second.send(hello(anna.authority.chain(MALLORY, keys.public)))
                assert isinstance(await second.answer(), Accepted)
                assert first.has_room(), "its connection was taken over"
        await still_serves(anna, bert)


async def test_a_routing_id_means_nothing_in_the_data_port() -> None:
    # Where ZeroMQ keeps a table of them, one that it is about to give out ends the process.
    async with pair() as (anna, _):
        keys = await admitted_keys(anna)
        async with inside(keys, anna, b"x") as first, inside(keys, anna, b"x") as second:
            first.send(encode_frame(1, 1, (pack("first"),)))
            await anna.core.until(lambda: pack("first") in anna.core.said_by(MALLORY))
            second.send(encode_frame(1, 2, (pack("second"),)))
            await anna.core.until(lambda: pack("second") in anna.core.said_by(MALLORY))
            first.send(encode_frame(1, 3, (pack("first again"),)))
            await anna.core.until(lambda: pack("first again") in anna.core.said_by(MALLORY))


async def test_of_a_neighbours_connections_the_newest_two_stay() -> None:
    async with pair() as (anna, bert), contextlib.AsyncExitStack() as stack:
        keys = await admitted_keys(anna)
        crowd = [await stack.enter_async_context(inside(keys, anna)) for _ in range(3)]
        for sequence, one in enumerate(crowd, 1):
            one.send(encode_frame(1, sequence, (pack(sequence),)))
        assert await crowd[0].next_event() is LinkEvent.LOST
        await still_serves(anna, bert)
        assert anna.transport.counters().inbound.ended == 1


async def test_of_silent_connections_few_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbound_limits, "SILENT_LOOKS", 3)
    monkeypatch.setattr(inbound_limits, "SILENT_CONNECTIONS_LIMIT", 2)
    async with pair() as (anna, bert), contextlib.AsyncExitStack() as stack:
        keys = await admitted_keys(anna)
        crowd = [await stack.enter_async_context(inside(keys, anna)) for _ in range(3)]
        assert await crowd[0].next_event() is LinkEvent.LOST
        await still_serves(anna, bert)
        assert anna.transport.counters().inbound.ended == 1


async def test_strangers_make_room_for_each_other_in_the_data_port(monkeypatch) -> None:
    monkeypatch.setattr(inbound_limits, "UNPROVEN_CONNECTIONS_LIMIT", 2)
    async with pair() as (anna, bert):
        await still_serves(anna, bert)
        with contextlib.ExitStack() as stack:
            for _ in range(3):
                stack.enter_context(os_socket.create_connection(Address.parse(anna.data_address)))
            await eventually(lambda: anna.transport.counters().inbound.ended == 1)
        await still_serves(anna, bert)


async def test_the_zap_socket_is_replaced_before_its_routing_ids_come_round(monkeypatch) -> None:
    monkeypatch.setattr(zap, "ROUTING_IDS_LIMIT", 2)
    async with pair() as (anna, bert), admitted(anna) as mallory:
        handler = anna.transport._zap  # noqa: SLF001 - nothing else shows the socket
        first = handler._socket  # noqa: SLF001
        for _ in range(2):
            async with stranger(new_curve_keys(), anna, anna.data_address) as refused:
                assert await refused.handshake() is not LinkEvent.READY
        assert first.closed
        mallory.send(encode_frame(1, 1, (pack("on the old link"),)))
        await anna.core.until(lambda: bool(anna.core.said_by(MALLORY)))
        await still_serves(anna, bert)


IN_THE_HOUSE = {
    "nothing": b"",
    "garbage": os.urandom(500),
    "half a frame": encode_frame(1, 1, (pack("x" * 100),))[:60],
    "a million elements": pack([1, 1]).replace(b"\x92", b"\x93", 1)
    + ARRAY_OF_A_MILLION
    + b"\xc0" * 1_000_000,
    "a million elements, missing": b"\x93\x01\x01" + ARRAY_OF_A_MILLION,
    "a negative epoch": pack([-1, 1, []]),
    "an endless number": pack([2**63, 1, []]),
    "deep": b"\x91" * 100_000,
}


@pytest.mark.parametrize("what", IN_THE_HOUSE)
async def test_a_neighbours_garbage_harms_nobody_else(what: str) -> None:
    async with pair() as (anna, bert), admitted(anna) as mallory:
        mallory.send(IN_THE_HOUSE[what])
        await anna.core.until(lambda: anna.core.malformed == 1)
        await still_serves(anna, bert)
        mallory.send(encode_frame(1, 1, (pack("and now in order"),)))
        await anna.core.until(lambda: bool(anna.core.said_by(MALLORY)))


async def test_an_oversized_frame_closes_the_link_it_came_by() -> None:
    async with pair() as (anna, bert), admitted(anna) as mallory:
        mallory.send(bytes(inbound.SOCKET_MESSAGE_LIMIT + 1))
        assert await mallory.next_event() is LinkEvent.LOST
        assert FRAME_LIMIT < inbound.SOCKET_MESSAGE_LIMIT
        await still_serves(anna, bert)
        assert anna.core.malformed == 0


async def test_a_frame_in_many_parts_is_dropped_whole() -> None:
    async with pair() as (anna, bert), admitted(anna) as mallory:
        mallory.send(*[encode_frame(1, 1, (pack(1),))] * 2000)
        await eventually(lambda: anna.transport.counters().inbound.dropped == 1)
        assert anna.core.said_by(MALLORY) == []
        await still_serves(anna, bert)


async def test_what_is_not_zeromq_at_all_harms_nobody() -> None:
    async with pair() as (anna, bert):
        for port in (anna.door, anna.data_address):
            address = Address.parse(port)
            for noise in (b"GET / HTTP/1.1\r\n\r\n", bytes(64), os.urandom(5000), b""):
                with os_socket.create_connection(address) as raw:
                    raw.sendall(noise)
        await still_serves(anna, bert)


async def test_a_flood_from_one_neighbour_does_not_keep_others_from_being_heard() -> None:
    async def flood(mallory: Stranger) -> None:
        for sequence in range(1, 1_000_000):
            if mallory.has_room():
                mallory.send(encode_frame(1, sequence, (pack(sequence),)))
            await trio.lowlevel.checkpoint()

    async with (
        pair() as (anna, bert),
        admitted(anna) as mallory,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(flood, mallory)
        for _ in range(5):
            await still_serves(anna, bert)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("data", [b"", b"\xc1", pack(["door.accepted"]), pack(["door.else", 1])])
def test_a_door_that_talks_nonsense_is_not_understood(data: bytes) -> None:
    with pytest.raises(msgspec.MsgspecError):
        decode_answer(data)
