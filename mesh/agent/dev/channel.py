"""A worker's connection to `mesh dev`, and the task on whose behalf the calling code uses it."""

import os
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress

from mesh.agent.context.steps import step_runner_of
from mesh.agent.current import current_context
from mesh.local.messages import LocalJob
from mesh.local.workers.dev_channel import TEXT_LIMIT, TO_WORKER, Message, Printed, Task
from mesh.local.workers.handler_slot import JOB


class Channel:
    """Any thread may send. Once the command has gone, messages are dropped and tasks go on.

    Attributes:
        jobs: The attempts that have not ended, by number.
    """

    def __init__(self, address: str) -> None:
        self.jobs: dict[int, LocalJob] = {}
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(address)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a process that a handler has forked, which must not use the socket."""
        return os.getpid() != self._pid

    def received(self) -> Iterator[Message]:
        """Yield the command's messages until it has gone."""
        with suppress(OSError), self._socket.makefile("rb") as lines:
            yield from map(TO_WORKER.decode, lines)

    def send(self, message: Message) -> None:
        """Send a message. This waits for a slow terminal, as printing does."""
        if not self.is_inherited:
            with self._lock, suppress(OSError):
                self._socket.sendall(message.line())

    def show(self, text: str, job: int | None = None) -> None:
        """Show output of a job, by default of the one that runs here."""
        for at in range(0, len(text), TEXT_LIMIT):
            self.send(Printed(self.task(job), text[at : at + TEXT_LIMIT]))

    def task(self, job: int | None = None) -> Task:
        """Return the task of a job, by default of the one that runs here."""
        found = self.jobs.get(JOB.get(0) if job is None else job)
        return Task() if found is None else Task(found.skill, found.task)

    def is_replaying(self) -> bool:
        """Return whether an earlier attempt of a workflow has run the calling code."""
        job = self.jobs.get(JOB.get(0))
        if job is None or job.workflow is None:
            return False
        step_runner = step_runner_of(current_context())
        return step_runner is not None and step_runner.is_catching_up
