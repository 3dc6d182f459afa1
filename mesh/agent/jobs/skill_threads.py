"""How many threads the attempts of one async skill may use.

A workflow with default slots may have hundreds of attempts, but only a few of them run code in
threads at once (`ThreadGate`). A skill that states its slots may use a thread for each of them.
"""

from collections.abc import AsyncIterator, Callable, Set
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from contextvars import ContextVar
from typing import NamedTuple

from mesh.local.workers.handler_slot import JOB

STALLED_S = 30.0
"""After this long without a new attempt passing the gate, one more does. Those in threads may be
waiting for a lock that it holds."""


class ThreadGate:
    """Lets a number of jobs use threads at once, the oldest first. Confined to one event loop.

    A job that has passed may start further threads, because its first one may wait for them.

    Args:
        limit: How many jobs may pass, besides parked ones.
        jobs: The jobs that have begun and not ended, which their runner keeps up to date.
    """

    def __init__(self, limit: int, jobs: Set[int]) -> None:
        self._limit = limit
        self._jobs = jobs
        self._passed: dict[int, int] = {}
        """How many functions each job has in threads."""
        self._waiting: dict[int, list[Callable[[], object]]] = {}
        self._parked: Set[int] = frozenset()
        self._stalled_s = 0.0

    @property
    def users(self) -> set[int]:
        """The jobs that use a thread or wait for one."""
        return self._passed.keys() | self._waiting.keys()

    def holds_up(self, job: int) -> bool:
        """Return whether a job waits to pass."""
        return job in self._waiting

    def enter(self, job: int, start: Callable[[], object]) -> None:
        """Call `start` once the job may use a thread. The caller must `leave` after that."""
        if job not in self._jobs:
            start()  # A handler has left this code running.
            return
        self._waiting.setdefault(job, []).append(start)
        if job in self._passed or self._has_room():
            self._pass(job)

    def leave(self, job: int) -> None:
        """Note that one of a job's functions has ended or was given up."""
        if (count := self._passed.pop(job, 0)) > 1:
            self._passed[job] = count - 1
        self._fill()

    @asynccontextmanager
    async def passed(self, job: int) -> AsyncIterator[None]:
        """Wait until the job may use a thread, which it may within this block."""
        import anyio

        event = anyio.Event()
        self.enter(job, event.set)
        try:
            if not event.is_set():
                await event.wait()
            yield
        finally:
            if event.is_set():
                self.leave(job)
            else:
                self._waiting[job].remove(event.set)
                if not self._waiting[job]:
                    del self._waiting[job]

    def forget(self, job: int) -> None:
        """Stop counting a job that has ended."""
        if job in self._waiting:
            self._pass(job)
        if self._passed.pop(job, 0):
            self._fill()

    def tick(self, elapsed_s: float, parked: Set[int]) -> None:
        """Let jobs pass in place of those that wait for other tasks, or that make no progress."""
        self._parked = parked
        self._stalled_s = self._stalled_s + elapsed_s if self._waiting else 0.0
        if self._stalled_s >= STALLED_S:
            self._pass(min(self._waiting))
        self._fill()

    def _has_room(self) -> bool:
        return sum(job not in self._parked for job in self._passed) < self._limit

    def _fill(self) -> None:
        while self._waiting and self._has_room():
            self._pass(min(self._waiting))

    def _pass(self, job: int) -> None:
        if job not in self._passed:
            self._stalled_s = 0.0
        starts = self._waiting.pop(job)
        self._passed[job] = self._passed.get(job, 0) + len(starts)
        for start in starts:
            start()


class OwnThreads(NamedTuple):
    """A skill that has stated its slots, and so shares no threads with other skills' steps."""

    skill: str
    slots: int


THREADS: ContextVar[ThreadGate | OwnThreads | None] = ContextVar("mesh_threads", default=None)
"""What applies to the handler that runs here."""


def past_gate() -> AbstractAsyncContextManager[None]:
    """Return a block within which the current handler may use a thread."""
    gate = THREADS.get()
    return gate.passed(JOB.get()) if isinstance(gate, ThreadGate) else nullcontext()
