"""Replaces the handlers' process of a `mesh worker` while the old one finishes its attempts.

The *successor* gets a link of its own to the same peer, so the skills are never missing there. Once
the peer has accepted it, the old process says goodbye and is *retiring*. The peer ends its link
when only handlers that do not stop are left (`mesh.runtime.workers.retiring`), which kills it.
"""

import contextlib
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

import zmq

from mesh.local.ipc.codec import ProtocolError, pack
from mesh.local.messages import Goodbye, Ping
from mesh.local.workers.worker_command import REPLACE_S, RETIRING_LIMIT
from mesh.runtime.remote.clock import now
from mesh.runtime.remote.dialling import Dialler
from mesh.runtime.remote.handlers import HandlerProcess
from mesh.runtime.remote.link import Link, LinkLost

RETRY_S = 30.0
"""The pause after a successor that has failed."""
OFFERED, WITHDRAWN = 2**31 - 1, 2**31
"""The numbers of the pings that follow a successor's skills, and a retiring process's goodbye."""


class Handover:
    """Replaces a worker's process whose handler does not stop, and retires the old process."""

    def __init__(
        self,
        dialler: Dialler,
        start: Callable[[], HandlerProcess],
        warn: Callable[[str], None],
        wake: socket.socket,
    ) -> None:
        self._dialler = dialler
        self._start = start
        self._warn = warn
        self._wake = wake
        self.processes: dict[HandlerProcess, Link | None] = {}
        self.links: dict[Link, HandlerProcess] = {}
        """Their links. One outlasts its process until the peer has heard how that ended."""
        self._successor: HandlerProcess | None = None
        self._beside: Link | None = None
        self._dialling: Future[Link] | None = None
        self._retry_at = self._give_up_at = 0.0

    def advance(self, old: HandlerProcess, active: Link) -> tuple[HandlerProcess, Link] | None:
        """Start, connect or promote a replacement for `old`, whichever is due.

        Once the peer has accepted the replacement, return it with its link. This object then keeps
        the old process and its link until they have retired.
        """
        is_asked, old.is_asked_to_retire = old.is_asked_to_retire, False
        if (new := self._successor) is None:
            if is_asked and len(self.processes) < RETIRING_LIMIT and now() >= self._retry_at:
                self._begin(active)
        elif active is not self._beside or now() >= self._give_up_at:
            self.call_off()
        elif (link := self.processes[new]) is None:
            self._connect(new, active)
        elif new.pong == OFFERED:
            del self.processes[new], self.links[link]
            self._successor, self.processes[old], self.links[active] = None, active, old
            active.outgoing += pack(Goodbye(reason="replaced")) + pack(Ping(request=WITHDRAWN))
            self._warn("a handler does not stop, so a new process has taken over")
            return new, link
        return None

    def _begin(self, active: Link) -> None:
        try:
            self._successor = self._start()
        except OSError as error:
            self._failed(str(error))
        else:
            self.processes[self._successor] = None
            self._beside, self._give_up_at = active, now() + REPLACE_S

    def _connect(self, new: HandlerProcess, active: Link) -> None:
        if self._dialling is None and new.is_registered:
            self._dialling = dial_in_thread(partial(self._dialler.dial_again, active), self._wake)
        elif self._dialling is not None and self._dialling.done():
            try:
                link = self.processes[new] = self._dialling.result()
            except LinkLost as lost:
                self._end(new, f"got no link: {lost}")
            else:
                self._dialling, self.links[link] = None, new
                link.outgoing += new.offer() + pack(Ping(request=OFFERED))

    def call_off(self) -> None:
        """Kill the replacement process that is being prepared, if there is one."""
        if (new := self._successor) is not None:
            self._drop(new, self.processes[new], "was not ready in time")

    def _failed(self, why: str) -> None:
        self._warn(f"a handler does not stop, and its process stays in service for now: {why}")
        self._successor, self._retry_at = None, now() + RETRY_S
        if self._dialling is not None:
            self._dialling.add_done_callback(close_dialled)
            self._dialling = None

    def _end(self, handlers: HandlerProcess, what: str = "", kind: str = "WorkerCrashed") -> None:
        link, status = self.processes.pop(handlers), handlers.kill()
        what = what or f"ended with status {status}"
        if handlers is self._successor:
            self._failed(f"the new one {what}")
        if link is not None:
            link.closing = f"the handlers' process {what}"
            link.outgoing += handlers.last_words(kind, link.closing)

    def _drop(self, handlers: HandlerProcess, link: Link | None, what: str) -> None:
        if handlers in self.processes:
            self._end(handlers, what)
        if link is not None:
            del self.links[link]
            link.close()  # This comes last, because it makes the peer run the attempts elsewhere.

    def relay(self, ready: dict[Any, int]) -> None:
        """Relay the messages of the replacement and of retiring processes, and end those done.

        A process that has lost its link is ended too.
        """
        for handlers, link in list(self.processes.items()):
            if ready.get(handlers.socket.fileno(), 0) & ~zmq.POLLOUT:
                if (data := handlers.read()) is None:
                    self._end(handlers)
                elif link is not None:
                    link.outgoing += data
        for link, handlers in list(self.links.items()):
            try:
                for data in link.receive(ready):
                    link.outgoing += handlers.give(data)
            except (LinkLost, ProtocolError) as lost:
                self._drop(handlers, link, f"lost its link: {lost}")
            if handlers in self.processes and handlers.pong == WITHDRAWN and handlers.is_done:
                self._end(handlers, "was replaced")

    def beat(self) -> None:
        """Send heartbeats for the replacement and the retiring processes, and end failed ones."""
        for link in self.links:
            link.beat()
        for handlers in list(self.processes):
            if fault := handlers.fault():
                self._end(handlers, *fault)


def dial_in_thread(dial: Callable[[], Link], wake: socket.socket) -> Future[Link]:
    """Open a link in another thread, and write to `wake` when that has ended."""
    dialled = Future[Link]()

    def run() -> None:
        try:
            dialled.set_result(dial())
        except Exception as error:  # noqa: BLE001  # The main thread raises it.
            dialled.set_exception(error)
        wake.send(b"\0")

    threading.Thread(target=run, daemon=True).start()
    return dialled


def close_dialled(dialled: Future[Link]) -> None:
    """Close the link that a finished dial has opened, if any, as it is no longer wanted."""
    with contextlib.suppress(LinkLost):
        dialled.result().close()
