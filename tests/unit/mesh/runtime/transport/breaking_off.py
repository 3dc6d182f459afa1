"""Connections that break while messages of them wait; run as a process of its own.

libzmq 4.3.5 ends the process where a connection broke whose messages had found a queue full:
with the next heartbeat that is due on it, or as soon as the queue is read, if a heartbeat of
the other side is among what is left. So who tries it may not be the process that runs the tests.
"""

import sys

import trio
import zmq

from mesh.runtime.driver import SystemClock
from mesh.runtime.transport import dialling
from mesh.runtime.transport.dialling import Connection, Watch
from mesh.runtime.transport.inbound import SOCKET_MESSAGE_LIMIT
from mesh.runtime.transport.monitor import LinkEvent, Monitor
from mesh.runtime.transport.sockets import OUTGOING_HEARTBEAT_MS, Address, Sockets, until_readable
from mesh.runtime.transport.zap import AdmittedPeers, ZapHandler
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import lying_door
from tests.support.transport.transport_rig import HOST, PATIENCE_S

MANY = 640
"""More than ZeroMQ held for a slow receiver when that was limited."""
DONE = "is still here"


async def talk_back() -> None:
    """A peer says much to who dialled it, which nobody reads, and is cut off for it."""
    ours, theirs = Sockets(new_curve_keys()), Sockets(new_curve_keys())
    liar = lying_door(theirs)
    liar.setsockopt(zmq.SNDHWM, MANY)
    port = theirs.bind(liar, "test", HOST, 0)
    watch = Watch()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        limit = dialling.SOCKET_BUFFER_LIMIT
        link = Connection(ours, zmq.DEALER, theirs.keys.public, limit, watch)
        await link.open(Address(HOST, port))
        link.socket.send(b"hello", zmq.NOBLOCK)
        await until_readable(liar)
        dialler = liar.recv(zmq.NOBLOCK)
        for _ in range(MANY):
            liar.send_multipart([dialler, bytes(1000)])
        with trio.fail_after(PATIENCE_S):
            assert await link.monitor.next() is LinkEvent.LOST
        await trio.sleep(2 * OUTGOING_HEARTBEAT_MS / 1000)
        link.close()
        nursery.cancel_scope.cancel()


async def flood() -> None:
    """A neighbour says much, with heartbeats in between, and is gone before it is heard."""
    ours, theirs = Sockets(new_curve_keys()), Sockets(new_curve_keys())
    bound = ours.server(SOCKET_MESSAGE_LIMIT)
    port = ours.bind(bound, "test", HOST, 0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ZapHandler(ours, AdmittedPeers(SystemClock().now), lambda key: True).run)
        neighbour = theirs.client(zmq.PUSH, ours.keys.public, SOCKET_MESSAGE_LIMIT, MANY)
        neighbour.setsockopt(zmq.HEARTBEAT_IVL, 1)
        monitor = Monitor(theirs, neighbour)
        theirs.connect(neighbour, Address(HOST, port))
        assert await monitor.next() is LinkEvent.READY
        for _ in range(MANY):
            neighbour.send(b"small", zmq.NOBLOCK)
            await trio.sleep(0.0005)
        monitor.close()
        theirs.close(neighbour)
        await trio.sleep(0.2)
        with trio.move_on_after(0.5):
            while True:
                await until_readable(bound)
                bound.recv_multipart(zmq.NOBLOCK)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run({"talk-back": talk_back, "flood": flood}[sys.argv[1]])
    print(DONE)
