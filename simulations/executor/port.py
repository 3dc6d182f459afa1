"""The ports through which handlers talk to their simulated peer. Each job has its own port."""

import threading
from collections.abc import Callable, Coroutine
from typing import Protocol, TypeVar

from mesh.agent.jobs.children import Children, Event
from mesh.agent.jobs.parking import Parking
from mesh.agent.masking.egress import checked
from mesh.agent.vault import vault
from mesh.local.messages import (
    Accepted,
    Answer,
    Ask,
    Cancel,
    Keep,
    Kept,
    LocalMessage,
    Log,
    Park,
    Part,
    Progress,
    Recall,
    Refused,
    Settled,
    Submit,
)
from mesh.runtime.local_server.connection import InsideLink
from simulations.executor.coroutines import VirtualEvent
from simulations.executor.framework_threads import FrameworkThread
from simulations.executor.scripts import ThreadScript
from simulations.executor.waits import VirtualWaits

T = TypeVar("T")


class Host(Protocol):
    """The peer side of a port."""

    waits: VirtualWaits

    def said(self, number: int, message: Park | Progress | Log) -> None:
        """Handles a handler's progress report, log line, or notice that it is waiting."""

    def asked(
        self, number: int, link: InsideLink, message: Submit | Cancel | Ask | Keep | Recall | Part
    ) -> None:
        """Forwards a handler's request, such as submitting a child task, to the peer."""

    def answered(self, number: int, request: int) -> None:
        """Notes that the peer has carried out a handler's request."""

    def slot_changed(self, number: int, free: bool) -> None:
        """Notes that a waiting job has released its slot, or has taken it again."""

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Calls `action` after `seconds` virtual seconds."""

    def note_secret(self, value: str) -> None:
        """Keeps a secret that a handler has read out of the test's recording."""

    def wall(self) -> float:
        """What the peer's wall clock says, in seconds since 1970."""


class JobPort:
    """The connection between the context of one job and its simulated peer."""

    def __init__(self, host: Host, number: int, peer: str, labels: tuple[str, ...]) -> None:
        """Takes the peer's side, the job's number there, and the peer's name and labels."""
        self.peer = peer
        self.labels = labels
        self._host = host
        self._number = number
        self._world_thread = threading.current_thread()
        self._parking = Parking(
            number,
            self.send,
            lambda free: host.slot_changed(number, free),
            make_event=VirtualEvent,
        )
        self.children = Children(self.send, make_event=VirtualEvent, sleep=self.sleep)
        self.link = InsideLink(self._receive)
        self.script: ThreadScript | None = None

    def send(self, message: LocalMessage) -> None:
        """Passes a message from the handler on to its peer."""
        message = checked(message)
        if isinstance(message, Submit | Cancel | Ask | Keep | Recall | Part):
            self._host.asked(self._number, self.link, message)
        elif isinstance(message, Park | Progress | Log):
            self._host.said(self._number, message)

    def parking(self, job: int) -> Parking:
        """Returns the object that releases and retakes the job's slot around its waits."""
        return self._parking

    @property
    def is_on_loop(self) -> bool:
        """Whether the caller is on the simulation's thread, not a synchronous handler's thread."""
        thread = threading.current_thread()
        if isinstance(thread, FrameworkThread):
            return False
        return self.script is None or thread is self._world_thread

    async def at_most(self, event: Event, seconds: float) -> None:
        """Waits for an event, but for at most `seconds` virtual seconds."""
        await self._host.waits.at_most(event, seconds)

    def secret(self, name: str) -> str:
        """The value of a secret, from this process's environment."""
        self._host.note_secret(value := vault.secret(name))
        return value

    def run_on_loop(self, job: int, function: Callable[[], Coroutine[object, object, T]]) -> T:
        """Runs a coroutine of a plain handler, which waits in its thread."""
        if isinstance(thread := threading.current_thread(), FrameworkThread):
            value: T = thread.run_on_loop(function())
            return value
        if self.script is None:
            raise RuntimeError("a plain inline handler cannot wait for other skills: make it async")
        return self.script.wait_in_thread(function)

    async def sleep(self, seconds: float) -> None:
        """Waits in virtual time."""
        over = VirtualEvent()
        self._host.after(seconds, over.set)
        await over.wait()

    def wall(self) -> float:
        """What the peer's wall clock says, in seconds since 1970."""
        return self._host.wall()

    def _receive(self, message: LocalMessage) -> None:
        if isinstance(message, Accepted | Answer):
            self._host.answered(self._number, message.request)
        if isinstance(message, Accepted | Settled | Refused | Answer | Kept):
            self.children.receive(message)
