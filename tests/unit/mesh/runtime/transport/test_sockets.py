"""What ZeroMQ's sockets do when nobody in this process looks after them."""

import socket

import trio
import zmq

from mesh.runtime.transport.sockets import ANY_PORT, Address, Sockets, events, until_readable
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.transport_rig import HOST, PATIENCE_S

MANY = 1_200
"""Short connections: more than the queue of a monitor has room for, unless it is told."""


async def test_a_monitor_that_nobody_reads_stops_no_other_socket() -> None:
    sockets = Sockets(new_curve_keys())
    watched = sockets.plain(zmq.ROUTER)
    monitor = sockets.monitor(watched, zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED)
    try:
        port = sockets.bind(watched, "test", HOST, ANY_PORT)
        for _ in range(MANY):
            socket.create_connection((HOST, port), PATIENCE_S).close()
        receiver, sender = sockets.plain(zmq.PULL), sockets.plain(zmq.PUSH)
        other = sockets.bind(receiver, "test", HOST, ANY_PORT)
        sockets.connect(sender, Address(HOST, other))
        with trio.fail_after(PATIENCE_S):
            sender.send(b"still here")
            await until_readable(receiver)
        assert receiver.recv(zmq.NOBLOCK) == b"still here"
    finally:
        while events(monitor) & zmq.POLLIN:  # where it did stop them, this lets them end
            monitor.recv_multipart()
        await sockets.terminate()
