"""Connecting to a peer's socket.

A peer that is paused, or busy for a moment, accepts nobody. Its socket keeps a line of those
who come meanwhile, and once that is full, the system refuses at once. Such a peer is there.
"""

import socket
import time

from mesh.local.errors import PeerFull

AGAIN_S = 0.02
"""Between two tries where the line is full."""
LINE_IS_FULL = "too many clients are waiting to connect"


def open_socket() -> socket.socket:
    """A socket that is to be connected, and never waits."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    sock.setblocking(False)
    return sock


def is_connected(sock: socket.socket, address: str, until: float) -> bool:
    """Connects; False where the peer's line is full and it is to be tried again in `AGAIN_S`.

    Raises:
        PeerFull: it was full until now, and it is time.
        OSError: nobody listens there.
    """
    try:
        sock.connect(address)
    except BlockingIOError:
        if time.monotonic() >= until:
            raise PeerFull(LINE_IS_FULL, AGAIN_S) from None
        return False
    return True


def connected(address: str, until: float) -> socket.socket:
    """A connection to a peer; waits for a place in its line.

    Raises:
        PeerFull, OSError: as `is_connected`.
    """
    sock = open_socket()
    try:
        while not is_connected(sock, address, until):
            time.sleep(AGAIN_S)
    except BaseException:
        sock.close()
        raise
    return sock
