"""Starts the peers of an owned mesh again after a crash, whether or not anybody uses them.

A thread waits for the end of a silent connection to a peer, so it does nothing while all is well.
"""

import contextlib
import logging
import os
import socket
import threading
import time

from mesh.local.errors import MeshError
from mesh.local.ipc.connecting import connected
from mesh.local.ownership import ANSWER_S, Ownership

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.05, 5.0
"""The pauses between attempts to reconnect, which double."""

_log = logging.getLogger("mesh.embedded")


class PeerWatchdog:
    """Restarts the crashed peers of an entered `Ownership`, until `close` is called."""

    def __init__(self, ownership: Ownership) -> None:
        self._ownership = ownership
        self._pid = os.getpid()
        self._closed = threading.Event()
        self._socket: socket.socket | None = None
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._run, name="mesh-watchdog", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """End the thread. In a forked child, leave the parent's connection alone."""
        if os.getpid() != self._pid:
            return
        self._closed.set()
        with self._lock, contextlib.suppress(OSError):
            if self._socket is not None:
                self._socket.shutdown(socket.SHUT_RDWR)
        self._thread.join()

    def _run(self) -> None:
        pause_s, said = FIRST_PAUSE_S, ""
        while True:
            began = time.monotonic()
            with contextlib.suppress(MeshError, OSError):
                self._await_disconnection()
            if time.monotonic() - began > pause_s:
                pause_s, said = FIRST_PAUSE_S, ""
            if self._closed.wait(pause_s):
                return
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
            try:
                self._ownership.revive()
            except (MeshError, OSError) as error:
                if said != (said := str(error)):
                    _log.warning("the peer has ended, and cannot be started again yet: %s", said)

    def _await_disconnection(self) -> None:
        self._socket = connected(str(self._ownership.socket()), time.monotonic() + ANSWER_S)
        try:
            self._socket.setblocking(True)
            if not self._closed.is_set():
                self._socket.recv(1)
        finally:
            with self._lock:
                self._socket.close()
