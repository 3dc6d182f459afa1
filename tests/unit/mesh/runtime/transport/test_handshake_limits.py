"""The limits of the handshake port, with libzmq as the client."""

import contextlib
import socket as os_socket
from contextlib import asynccontextmanager

import trio
import zmq

from mesh.runtime.transport import handshake_port
from mesh.runtime.transport.handshake_port import HandshakePort, Stay
from mesh.runtime.transport.monitor import LinkEvent
from mesh.runtime.transport.sockets import Address, Sockets, until_readable
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import Stranger
from tests.support.transport.transport_rig import HOST, PATIENCE_S, eventually


class Watched:
    """A port, and what has come to it."""

    def __init__(self, lifetime_s):
        self.ours, self.theirs = Sockets(new_curve_keys()), Sockets(new_curve_keys())
        self.listening = self.ours.listen("test", HOST, 0)
        # With a large buffer and a quick reader, a connection might never be full.
        self.listening.setsockopt(os_socket.SOL_SOCKET, os_socket.SO_SNDBUF, 64 * 1024)
        self.address = self.listening.getsockname()
        self.port = HandshakePort(self.ours.keys, 4160, self, lifetime_s)
        self.heard, self.ended, self.is_wanted = [], [], True

    def listens_to(self, key):
        return True

    def hear(self, route, key, data):
        self.route = route
        self.heard.append(data)
        if data == b"stay":
            assert self.port.keep(route, Stay(lambda: self.is_wanted, lambda: self.ended.append(1)))

    def heard_all(self):
        pass

    @asynccontextmanager
    async def visitor(self, first):
        address = str(Address(*self.address))
        with contextlib.closing(Stranger(self.theirs, self.ours.keys.public, address)) as one:
            assert await one.handshake() is LinkEvent.READY
            one.send(first)
            await eventually(lambda: first in self.heard)
            yield one


@asynccontextmanager
async def watched_port(lifetime_s=60):
    watched = Watched(lifetime_s)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watched.port.run, watched.listening)
            yield watched
            nursery.cancel_scope.cancel()
    finally:
        await watched.theirs.terminate()
        await watched.ours.terminate()


async def has_ended(connection):
    connection.setblocking(False)
    with trio.fail_after(PATIENCE_S):
        await trio.lowlevel.wait_readable(connection)
        while connection.recv(4096):
            await trio.lowlevel.wait_readable(connection)


async def test_a_connection_that_stays_too_long_is_closed():
    async with watched_port(lifetime_s=0.05) as watched:
        with os_socket.create_connection(watched.address) as idler:
            await has_ended(idler)
        assert watched.port.ended == 1


async def test_a_connection_that_sends_too_many_bytes_is_closed():
    async with watched_port() as watched, watched.visitor(b"hello") as chatterbox:
        for _ in range(300):  # Each message is small enough; together they are not.
            chatterbox.send_until_cut_off(bytes(1000))
        assert await chatterbox.next_event() is LinkEvent.LOST
        assert watched.port.ended == 1
        assert len(watched.heard) <= handshake_port.BYTES_LIMIT // 1000 + 1


async def test_the_door_holds_so_many_and_the_oldest_makes_room():
    async with watched_port() as watched, watched.visitor(b"stay"):
        with contextlib.ExitStack() as stack:
            crowd = []
            for _ in range(handshake_port.CONNECTIONS_LIMIT + 1):
                crowd.append(stack.enter_context(os_socket.create_connection(watched.address)))
                await trio.lowlevel.checkpoint()
            await has_ended(crowd[0])
            assert (watched.port.ended, watched.ended) == (1, [])


async def test_silent_connections_make_room_before_an_older_one_that_speaks(monkeypatch):
    monkeypatch.setattr(handshake_port, "CONNECTIONS_LIMIT", 4)
    async with watched_port() as watched, watched.visitor(b"hello") as visitor:
        with contextlib.ExitStack() as stack:
            for _ in range(20):
                stack.enter_context(os_socket.create_connection(watched.address))
            await eventually(lambda: watched.port.ended == 17)
            visitor.send(b"still here")
            await eventually(lambda: b"still here" in watched.heard)


async def test_a_connection_does_not_keep_a_reserved_descriptor(monkeypatch):
    async with watched_port() as watched, watched.visitor(b"stay"):
        monkeypatch.setattr(handshake_port, "is_reserved", lambda number: True)
        with os_socket.create_connection(watched.address) as late:
            await has_ended(late)
        assert (watched.port.ended, watched.ended) == (1, [])


async def test_a_connection_that_closes_itself_is_not_counted_as_ended_by_the_port():
    async with watched_port() as watched, watched.visitor(b"stay") as visitor:
        visitor.hang_up()
        await eventually(lambda: watched.ended == [1])
        assert watched.port.ended == 0
        assert watched.port.send(watched.route, b"to nobody")


async def test_a_connection_that_is_no_longer_wanted_has_the_handshake_limits_again():
    async with watched_port() as watched, watched.visitor(b"stay") as visitor:
        watched.is_wanted = False
        await eventually(lambda: watched.ended == [1])
        for _ in range(300):
            visitor.send_until_cut_off(bytes(1000))
        assert await visitor.next_event() is LinkEvent.LOST
        assert watched.ended == [1]


async def test_a_full_connection_refuses_messages_and_loses_none_that_it_took():
    async with watched_port() as watched, watched.visitor(b"stay") as visitor:
        taken = 0  # Nothing that waits is written until this task yields.
        while watched.port.send(watched.route, bytes([taken % 256]) * 1_000_000):
            taken += 1
            assert taken < 200, "it never fills"
        assert taken >= handshake_port.UNSENT_LIMIT
        for number in range(taken):
            with trio.fail_after(PATIENCE_S):
                await until_readable(visitor.socket)
            assert visitor.socket.recv(zmq.NOBLOCK) == bytes([number % 256]) * 1_000_000
        assert watched.port.send(watched.route, b"again")


async def test_libzmq_answers_the_ports_heartbeats(monkeypatch):
    monkeypatch.setattr(handshake_port, "HEARTBEAT_S", 0)
    monkeypatch.setattr(handshake_port, "UNANSWERED_LIMIT", 10**6)
    monkeypatch.setattr("mesh.runtime.transport.sockets.OUTGOING_HEARTBEAT_MS", 0)
    async with watched_port() as watched, watched.visitor(b"stay"):
        (connection,) = watched.port._open.values()  # noqa: SLF001 - answers are not passed on
        said = connection.said
        await eventually(lambda: connection.said > said)
        assert watched.heard == [b"stay"]


async def test_who_answers_no_heartbeat_is_lost(monkeypatch):
    monkeypatch.setattr(handshake_port, "HEARTBEAT_S", 0)
    monkeypatch.setattr(handshake_port, "UNANSWERED_LIMIT", 10**6)
    monkeypatch.setattr(handshake_port.CurveServer, "ping", lambda _: b"")  # as on a cut line
    monkeypatch.setattr("mesh.runtime.transport.sockets.OUTGOING_HEARTBEAT_MS", 0)
    async with watched_port() as watched, watched.visitor(b"stay") as visitor:
        monkeypatch.setattr(handshake_port, "UNANSWERED_LIMIT", 2)
        assert await visitor.next_event() is LinkEvent.LOST
        assert watched.ended == [1]
