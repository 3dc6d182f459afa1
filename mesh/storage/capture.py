"""Serialises a peer's state as it is at one moment, without holding up the event loop.

A small state is serialised on the spot. For a larger one the process forks, as Redis does for its
snapshots. The child sees the memory as it was at the fork, and sends the bytes through a socket
while the peer goes on. That takes extra memory for a while, up to the size of the state.

The child has no other thread, and closes every descriptor first. So what it runs must only read
memory, which holds for the core because that does no I/O. It ends when the peer stops reading.

Only Linux is forked, because the system libraries elsewhere do not support it. There, and wherever
a fork fails, the state is serialised on the spot however large it is.

Only the peer writes to the journal and to the recording. It writes a checkpoint in rows of 256 KiB,
and switches to it in one transaction, so a crash at any moment leaves either the old checkpoint or
the new one. If the child is killed, the old checkpoint stays, and the next one is serialised on the
event loop.

The event loop pauses mainly for the fork and short waits for the disk, which
`python -m tests.benchmarks stalls` measures. A machine's `snapshot` must change nothing and must
not read the partition store, which the child cannot reach.
"""

import contextlib
import gc
import io
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable
from typing import NoReturn

from protocols.errors import MeshError

ON_THE_SPOT_BYTES = 512 * 1024
"""About this much is serialised before a fork is made instead, which takes up to 20 ms."""
CHILD_NICENESS = 5
"""The peer comes first where the two compete for a processor."""
CHILD_S = 600
"""A child ends after this long, in case it waits for a lock that another thread had at the fork."""

Serialise = Callable[[Callable[[bytes], object]], None]
"""Passes the bytes of a state, piece by piece, to the function that it is given."""


class CaptureFailed(MeshError):
    """The child process ended before it had sent everything."""


class _TooLarge(Exception):
    """Ends a serialisation on the spot."""


class Capture:
    """The bytes of a state as it was when this object was made. One thread reads them."""

    def __init__(
        self, serialise: Serialise, may_fork: bool = True, *, forks_small: bool = False
    ) -> None:
        """Capture a state. `serialise` may be called more than once, and must change nothing.

        With `forks_small`, it is called in this process only where no fork can be made.
        """
        self._ready = io.BytesIO()
        self._socket: socket.socket | None = None
        self._child = 0
        self._is_complete = False
        self._ending = threading.Lock()
        if not may_fork or sys.platform != "linux":
            serialise(self._ready.write)
        elif forks_small:
            self._fork_or_write(serialise)
        else:
            try:
                serialise(self._write_if_small)
            except _TooLarge:
                self._ready = io.BytesIO()
                self._fork_or_write(serialise)
        self._ready.seek(0)

    @property
    def is_forked(self) -> bool:
        """Whether `read` may have to wait for a child process."""
        return self._socket is not None

    def read(self, size: int) -> bytes:
        """Return the next bytes. There are fewer than `size` only at the end.

        Raises:
            CaptureFailed: The bytes are incomplete, or `close` was called.
        """
        if self._socket is None:
            return self._ready.read(size)
        data = b""
        with contextlib.suppress(OSError):
            # One call for all of it, because each has to get the interpreter lock back.
            while len(data) < size and (
                more := self._socket.recv(size - len(data), socket.MSG_WAITALL)
            ):
                data += more
            if len(data) < size:
                self._wait_for_child(should_kill=False)
        if len(data) < size and not self._is_complete:
            raise CaptureFailed(
                "the process that serialises the peer's state ended early; check the free memory"
            )
        return data

    def close(self) -> None:
        """End the child process if it still runs. Any thread may call this."""
        if self._socket is not None:
            self._wait_for_child(should_kill=True)
            self._socket.close()

    def _write_if_small(self, data: bytes) -> None:
        if self._ready.tell() + len(data) > ON_THE_SPOT_BYTES:
            raise _TooLarge
        self._ready.write(data)

    def _fork_or_write(self, serialise: Serialise) -> None:
        try:
            with contextlib.ExitStack() as opened:
                ours, theirs = map(opened.enter_context, socket.socketpair())
                ours.setblocking(True)  # An inline agent may have set a default timeout.
                self._child = os.fork()
                if not self._child:
                    _live(serialise, theirs)
                opened.pop_all()
        except OSError:
            serialise(self._ready.write)
            return
        theirs.close()
        self._socket = ours

    def _wait_for_child(self, should_kill: bool) -> None:
        with self._ending:
            child, self._child = self._child, 0
            if child:
                with contextlib.suppress(ChildProcessError, ProcessLookupError):
                    if should_kill:
                        os.kill(child, signal.SIGKILL)
                    self._is_complete = os.waitpid(child, 0)[1] == 0 and not should_kill


def _live(serialise: Serialise, parent: socket.socket) -> NoReturn:
    """Be the child. Nothing of the peer may run here again, not even a finaliser."""
    status = 1
    try:
        gc.disable()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(CHILD_S)
        # Otherwise a killed peer's lock and ports would stay taken.
        os.closerange(0, parent.fileno())
        os.closerange(parent.fileno() + 1, max(map(int, os.listdir("/proc/self/fd"))) + 1)
        os.nice(CHILD_NICENESS)
        parent.setblocking(True)
        serialise(parent.sendall)
        status = 0
    finally:
        os._exit(status)
