"""Messages that never end: ZeroMQ keeps their parts until the last, which never comes."""

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from unittest.mock import patch

import pytest
import trio
import zmq

from mesh.runtime.driver import SystemClock
from mesh.runtime.transport import dialling, inbound_limits
from mesh.runtime.transport.dialling import Connection, Watch
from mesh.runtime.transport.inbound import SOCKET_MESSAGE_LIMIT
from mesh.runtime.transport.inbound_limits import InboundLimits
from mesh.runtime.transport.monitor import LinkEvent
from mesh.runtime.transport.sockets import Address, Socket, Sockets, until_readable
from mesh.runtime.transport.tcp_statistics import TcpConnection
from mesh.runtime.transport.zap import AdmittedPeers, ZapHandler
from protocols.wire import encode_frame
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import Stranger, lying_door, newcomer
from tests.support.transport.transport_rig import HOST, PATIENCE_S, Neighbour, eventually, pack
from tests.unit.mesh.runtime.transport.intrusion import MALLORY, admitted, pair, still_serves

ENDLESS_BYTES = 100 * 1024 * 1024
VERY_MANY = 100_000


async def say(mallory: Stranger, anna: Neighbour, text: str) -> None:
    mallory.send(encode_frame(1, len(anna.core.said_by(MALLORY)) + 1, (pack(text),)))
    await anna.core.until(lambda: pack(text) in anna.core.said_by(MALLORY))


async def test_a_neighbours_message_without_an_end_ends_its_connection() -> None:
    async with pair() as (anna, bert), admitted(anna) as mallory:
        await say(mallory, anna, "first in order")
        mallory.begin_without_end(ENDLESS_BYTES)
        assert await mallory.next_event() is LinkEvent.LOST
        assert anna.transport.counters().inbound.ended == 1
        await still_serves(anna, bert)
        assert anna.transport.counters().inbound.ended == 1


async def test_a_quiet_connection_is_still_watched() -> None:
    async with pair() as (anna, _), admitted(anna) as mallory:
        await say(mallory, anna, "first in order")
        await trio.sleep(3 * inbound_limits.LOOK_EVERY_S)
        mallory.begin_without_end(ENDLESS_BYTES)
        assert await mallory.next_event() is LinkEvent.LOST


async def test_an_endless_first_message_ends_the_link() -> None:
    async with pair() as (anna, bert), admitted(anna) as mallory:
        mallory.begin_without_end(ENDLESS_BYTES)
        assert await mallory.next_event() is LinkEvent.LOST
        await still_serves(anna, bert)


@pytest.mark.parametrize("where", ["door", "data"])
async def test_a_message_of_very_many_parts_ends_its_connection(where: str) -> None:
    async with pair() as (anna, bert):
        at = newcomer(new_curve_keys(), anna) if where == "door" else admitted(anna)
        async with at as mallory:
            mallory.send(*[b"\xc0"] * VERY_MANY)
            assert await mallory.next_event() is LinkEvent.LOST
        await still_serves(anna, bert)
        assert anna.core.said_by(MALLORY) == []


async def test_a_message_of_two_parts_ends_its_connection_to_the_data_port() -> None:
    async with pair() as (anna, bert), admitted(anna) as mallory:
        mallory.send(b"\xc0", b"\xc0")
        assert await mallory.next_event() is LinkEvent.LOST
        assert anna.transport.counters().inbound.ended == 1
        await still_serves(anna, bert)


async def test_many_large_frames_in_a_row_are_nobodys_fault() -> None:
    text = "x" * (SOCKET_MESSAGE_LIMIT - 200)
    async with pair() as (anna, bert), admitted(anna) as mallory:
        for sequence in range(1, 61):
            mallory.send(encode_frame(1, sequence, (pack(text),)))
        await anna.core.until(lambda: len(anna.core.said_by(MALLORY)) == 60)
        await trio.sleep(2 * inbound_limits.LOOK_EVERY_S)
        await say(mallory, anna, "still here")
        assert anna.transport.counters().inbound.ended == 0
        await still_serves(anna, bert)


@asynccontextmanager
async def kept(
    frame_limit: int,
    wake: Callable[[], None] = lambda: None,
    dismiss: Callable[[str], None] = lambda sender: None,
) -> AsyncIterator[tuple[InboundLimits, Socket, Stranger]]:
    """A bound socket with its limits, that nobody receives from, and one connection to it.

    It is looked at in every period, however quiet it is.
    """
    ours, theirs = Sockets(new_curve_keys()), Sockets(new_curve_keys())
    zap = ZapHandler(ours, AdmittedPeers(SystemClock().now), lambda key: True)
    bound = ours.server(SOCKET_MESSAGE_LIMIT)
    watching = InboundLimits(ours, bound, frame_limit, wake, dismiss)
    port = ours.bind(bound, "test", HOST, 0)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(zap.run)
            nursery.start_soon(watching.run, port)
            address = str(Address(HOST, port))
            with (
                patch.object(inbound_limits, "QUIET_BYTES", 0),
                closing(Stranger(theirs, ours.keys.public, address, zmq.PUSH)) as visitor,
            ):
                assert await visitor.handshake() is LinkEvent.READY
                yield watching, bound, visitor
            nursery.cancel_scope.cancel()
    finally:
        await theirs.terminate()
        await ours.terminate()


async def hear_one(watching: InboundLimits, bound: Socket) -> None:
    """Takes the next message, as the data port does."""
    await until_readable(bound)
    frame = bound.recv(zmq.NOBLOCK, copy=False)
    watching.hear(frame.get(zmq.SRCFD), len(frame.bytes), str(frame.get("User-Id")))


async def test_a_sender_that_floods_the_data_port_is_disconnected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(inbound_limits, "UNHEARD_TOTAL_LIMIT", 100_000)
    out: list[str] = []
    async with kept(1_000_000, dismiss=out.append) as (watching, bound, visitor):
        visitor.send(b"first")
        await hear_one(watching, bound)
        await trio.sleep(2 * inbound_limits.LOOK_EVERY_S)
        assert out == []
        for _ in range(101):
            visitor.send(bytes(1000))
        assert await visitor.next_event() is LinkEvent.LOST
        assert (out, watching.ended) == ([visitor.key], 1)


async def test_messages_that_came_during_a_stall_of_the_loop_may_be_read_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(inbound_limits, "LOOK_EVERY_S", 0.5)
    monkeypatch.setattr(inbound_limits, "UNHEARD_TOTAL_LIMIT", 100_000)
    out: list[str] = []
    async with kept(1_000_000, dismiss=out.append) as (watching, bound, visitor):
        visitor.send(b"first")
        await hear_one(watching, bound)
        for _ in range(101):
            visitor.send(bytes(1000))
        time.sleep(2 * inbound_limits.LOOK_EVERY_S)  # noqa: ASYNC251  as on a disk that hangs
        await trio.sleep(0.05)  # the look that was due
        for _ in range(101):
            await hear_one(watching, bound)
        await trio.sleep(2 * inbound_limits.LOOK_EVERY_S)
        assert (out, watching.ended) == ([], 0)


async def soonest_tick(period_s: float) -> None:
    await trio.sleep(period_s / 8)


async def test_a_backlog_has_a_whole_period_to_be_heard_although_the_next_tick_is_sooner(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(inbound_limits, "LOOK_EVERY_S", 1.0)
    monkeypatch.setattr(inbound_limits, "UNHEARD_TOTAL_LIMIT", 100_000)
    monkeypatch.setattr(inbound_limits, "next_tick", soonest_tick)
    out: list[str] = []
    async with kept(1_000_000, dismiss=out.append) as (watching, bound, visitor):
        visitor.send(b"first")
        await hear_one(watching, bound)
        for _ in range(101):
            visitor.send(bytes(1000))
        await trio.sleep(inbound_limits.LOOK_EVERY_S / 2)
        assert out == []
        await eventually(lambda: bool(out))


async def test_unread_messages_still_count_after_their_sender_has_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(inbound_limits, "LOOK_EVERY_S", 0.5)
    monkeypatch.setattr(inbound_limits, "UNHEARD_TOTAL_LIMIT", 100_000)
    out: list[str] = []
    async with kept(1_000_000, dismiss=out.append) as (watching, bound, visitor):
        visitor.send(b"first")
        await hear_one(watching, bound)
        (connection,) = watching._connections.open.values()  # noqa: SLF001 - to see it arrive
        all_of_it = connection.received() + 101 * (1000 + inbound_limits._LONG_ENVELOPE)  # noqa: SLF001
        for _ in range(101):
            visitor.send(bytes(1000))
        await eventually(lambda: connection.taken() >= all_of_it)
        visitor.hang_up()
        await eventually(lambda: bool(out))
        assert (set(out), watching.ended) == ({visitor.key}, 0)
        for _ in range(101):
            await hear_one(watching, bound)
        await trio.sleep(2 * inbound_limits.LOOK_EVERY_S)
        out.clear()
        await trio.sleep(2 * inbound_limits.LOOK_EVERY_S)
        assert out == []


@pytest.mark.parametrize(
    "size", [1, inbound_limits.LONGEST_SHORT, inbound_limits.LONGEST_SHORT + 1]
)
async def test_messages_that_were_read_do_not_count_as_unread(
    monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    async with kept(1_000_000) as (watching, bound, visitor):
        for _ in range(50):
            for _ in range(100):
                visitor.send(bytes(size))
            for _ in range(100):
                await hear_one(watching, bound)
        # A byte too few or too many for each message would be 5,000; a handshake has about 700.
        # Only now: a look in the middle of a batch rightly finds what is not heard yet.
        monkeypatch.setattr(inbound_limits, "UNHEARD_TOTAL_LIMIT", 4000)
        await trio.sleep(3 * inbound_limits.LOOK_EVERY_S)
        assert watching.ended == 0


async def test_a_peer_that_does_not_get_round_to_it_blames_nobody() -> None:
    async with kept(1000) as (watching, bound, visitor):
        for _ in range(20):
            visitor.send(bytes(1000))
        await trio.sleep(2 * inbound_limits.LOOK_EVERY_S)
        assert watching.ended == 0
        for _ in range(20):
            await hear_one(watching, bound)
        watching.batch_ended(is_dry=True)
        await trio.sleep(2 * inbound_limits.LOOK_EVERY_S)
        assert watching.ended == 0


async def test_unfinished_messages_are_bounded_together_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(inbound_limits, "UNFINISHED_TOTAL_LIMIT", 10_000)
    roused = trio.Event()
    async with kept(1_000_000, roused.set) as (watching, _, visitor):
        # ZeroMQ takes it, and nobody says to have heard it: as unfinished as can be.
        visitor.send(bytes(20_000))
        with trio.fail_after(PATIENCE_S):
            while not watching.ended:
                await roused.wait()
                watching.batch_ended(is_dry=True)
                await trio.lowlevel.checkpoint()
        assert await visitor.next_event() is LinkEvent.LOST


async def test_a_peer_that_talks_back_loses_the_link() -> None:
    ours, theirs = Sockets(new_curve_keys()), Sockets(new_curve_keys())
    liar = lying_door(theirs)
    port = theirs.bind(liar, "test", HOST, 0)
    watch = Watch()
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch.run)
            limit = dialling.SOCKET_BUFFER_LIMIT
            link = Connection(ours, zmq.DEALER, theirs.keys.public, limit, watch)
            await link.open(Address(HOST, port))
            link.socket.send(b"hello", zmq.NOBLOCK)
            await until_readable(liar)
            liar.send(liar.recv(zmq.NOBLOCK), zmq.SNDMORE)
            for _ in range(VERY_MANY // 10):
                liar.send(bytes(3000), zmq.SNDMORE)
            liar.send(b"")
            with trio.fail_after(PATIENCE_S):
                assert await link.monitor.next() is LinkEvent.LOST
            link.close()
            assert watch.connections == {}
            nursery.cancel_scope.cancel()
    finally:
        await ours.terminate()
        await theirs.terminate()


def test_a_tap_on_nothing_is_an_error() -> None:
    with pytest.raises(OSError, match="descriptor"):
        TcpConnection(10**6)
