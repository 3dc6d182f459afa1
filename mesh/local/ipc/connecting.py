"""Connects to a peer's socket.

A peer that is paused, or busy for a moment, accepts no connections. They wait in its socket's
listen backlog, and once that is full, the system refuses further ones at once. Such a peer is still
running, so connecting is retried.
"""

import socket
import time

from mesh.local.errors import PeerFull

AGAIN_S = 0.02
"""The pause between two tries to connect while the listen backlog is full."""
LINE_IS_FULL = "too many clients are waiting to connect"


def open_socket() -> socket.socket:
    """Return a new non-blocking Unix socket."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    sock.setblocking(False)
    return sock


def is_connected(sock: socket.socket, address: str, until: float) -> bool:
    """Try to connect. Return False if the backlog is full, to be tried again after `AGAIN_S`.

    Raises:
        PeerFull: The backlog is still full, and the time `until` has passed.
        OSError: Nobody listens at the address.
    """
    try:
        sock.connect(address)
    except BlockingIOError:
        if time.monotonic() >= until:
            raise PeerFull(LINE_IS_FULL, AGAIN_S) from None
        return False
    return True


def connected(address: str, until: float) -> socket.socket:
    """Return a socket that is connected to a peer. Wait until `until` if its backlog is full.

    Raises:
        PeerFull, OSError: As for `is_connected`.
    """
    sock = open_socket()
    try:
        while not is_connected(sock, address, until):
            time.sleep(AGAIN_S)
    except BaseException:
        sock.close()
        raise
    return sock
