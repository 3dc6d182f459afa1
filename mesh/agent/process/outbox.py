"""What a worker has to tell its peer, sent by whichever thread has it.

A thread that ends a job sends at once, without waking another thread; what the
socket does not take is left to a writer thread. Ends that are likely to be
followed by more within a millisecond wait for them (`linger`).

The parts of streams leave in batches. The writer thread sends those, so a handler that blocks its
loop holds back nothing. A task's steps and its end never overtake its parts.
"""

import select
import socket
import threading
import time
from collections.abc import Callable

from mesh.agent.process.part_batches import PartBatches
from mesh.local.ipc.codec import ProtocolError, pack
from mesh.local.messages import Ended, JobEnd, Keep, LocalMessage, Log, Part, Progress

ENDS_LIMIT = 128
"""Ends in one message."""
LINGER_SECONDS = 0.001
"""How long an end waits for others."""
HELD_SECONDS = 0.005
"""While messages are being held, the writer thread looks this often for one that was not flushed.
Waking it for each would cost more than holding saves."""
DRAIN_SECONDS = 2.0
CHATTER_LIMIT = 4 * 1024 * 1024
"""Unsent bytes above which progress and log lines are dropped."""


class Sender:
    """Outgoing messages of a worker, callable from any thread."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        sock.setblocking(False)  # macOS ignores MSG_DONTWAIT when it sends.
        self._writable = select.poll()
        self._writable.register(sock, select.POLLOUT)
        self._lock = threading.Lock()
        self._ends: list[JobEnd] = []
        self._held = bytearray()
        self._has_held = self._is_watching = False
        """Whether a message was held since the writer thread's last look, and before that look."""
        self._parts = PartBatches()
        self._backlog = bytearray()
        self._wanted = threading.Event()
        self._is_closed = False
        self._writer = threading.Thread(target=self._write, name="mesh-writer", daemon=True)
        self._writer.start()

    def close(self) -> None:
        """Stop using the socket, which the caller has shut down. Later messages are dropped."""
        with self._lock:
            self._is_closed = True
        self._wanted.set()
        self._writer.join()

    def send(self, message: LocalMessage) -> None:
        """Send a message now, or with its batch if it is a part of a stream."""
        data = pack(message)
        with self._lock:
            if type(message) is Part:
                if self._parts.due_s is None:
                    self._wanted.set()
                if data := self._parts.add(message.task, data, time.monotonic()):
                    self._send(data)
            elif len(self._backlog) <= CHATTER_LIMIT or not isinstance(message, Progress | Log):
                self._send(self._parts_before(message) + data)

    def hold(self, message: LocalMessage) -> None:
        """Send a message with the next one or with `flush`, or else within `HELD_SECONDS`."""
        data = pack(message)
        with self._lock:
            self._held += self._parts_before(message) + data
            self._has_held, is_watched = True, self._is_watching
        if not is_watched:
            self.linger()  # The caller's thread may be blocked before it can flush.

    def add(self, end: JobEnd) -> None:
        """Takes the end of a job; the caller sees to it that `flush` or `linger` follows."""
        with self._lock:
            self._ends.append(end)
            if len(self._ends) >= ENDS_LIMIT:
                self._send_ends()

    def linger(self) -> None:
        """Have `flush` called soon, in case no other thread calls it."""
        if not self._wanted.is_set():
            self._wanted.set()

    def flush(self) -> None:
        """Send the messages and the ends that wait for others."""
        with self._lock:
            self._send_ends()
            if self._held:
                self._send(b"")

    def drain(self) -> None:
        """Sends what is left, and waits until the socket has it, within `DRAIN_SECONDS`."""
        self.flush()
        until = time.monotonic() + DRAIN_SECONDS
        while self._backlog and time.monotonic() < until:
            time.sleep(LINGER_SECONDS)

    def _parts_before(self, message: LocalMessage) -> bytes:
        return self._parts.take(message.task) if type(message) is Keep else b""

    def _send_ends(self) -> None:
        if not self._ends:
            return
        ends, self._ends = self._ends, []
        if self._parts.due_s is not None:
            self._held += self._parts.take_all()  # An end does not name its task.
        try:
            self._send(pack(Ended(ends=ends)))
        except ProtocolError:
            # Together over the limit of a message; none is by itself.
            for end in ends:
                self._send(pack(Ended(ends=[end])))

    def _send(self, data: bytes) -> None:
        """Hands bytes to the socket, or to the writer thread. The lock is held."""
        if self._is_closed:
            return
        if self._held:
            data = bytes(self._held) + data
            self._held.clear()
        if not self._backlog:
            try:
                sent = self._sock.send(data)
            except BlockingIOError:
                sent = 0
            except OSError:
                return  # the reader sees the same, and ends the worker
            if sent == len(data):
                return
            data = data[sent:]
        self._backlog += data
        self._wanted.set()

    def _write(self) -> None:
        while not self._is_closed:
            due_s = self._parts.due_s
            wait_s = None if due_s is None else due_s - time.monotonic()
            if self._is_watching and (wait_s is None or wait_s > HELD_SECONDS):
                wait_s = HELD_SECONDS
            if self._wanted.wait(wait_s):
                self._wanted.clear()
                time.sleep(LINGER_SECONDS)
            with self._lock:
                self._is_watching, self._has_held = self._has_held, False
                self._held += self._parts.take_due(time.monotonic())
            self.flush()
            while self._backlog:
                # `_send` only appends while there is a backlog, so order is kept.
                chunk = bytes(self._backlog[: 1 << 18])
                try:
                    sent = self._sock.send(chunk)
                except BlockingIOError:
                    self._writable.poll()
                    continue
                except OSError:
                    return
                with self._lock:
                    del self._backlog[:sent]


class ObservedSender(Sender):
    """A sender that first shows each message and each end of a job to `mesh dev`."""

    def __init__(self, sock: socket.socket, observe: Callable[[object], None]) -> None:
        super().__init__(sock)
        self._observe = observe

    def send(self, message: LocalMessage) -> None:
        """As `Sender.send`."""
        self._observe(message)
        super().send(message)

    def add(self, end: JobEnd) -> None:
        """As `Sender.add`."""
        self._observe(end)
        super().add(end)
