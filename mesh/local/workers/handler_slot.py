"""Frees a handler's slot while a client that the handler has opened waits for a task.

A handler that waits for other tasks needs no slot, and those tasks may need the very slot that it
holds. `Context.call` releases the slot while it waits, and so does a handler's own client. That
client does so through this module, because clients and agents do not import each other.
"""

import os
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    nullcontext,
)
from contextvars import Context, ContextVar
from typing import Protocol

Refuse = Callable[[str], None]
"""A function that gets the id of an awaited task, and raises RuntimeError if that task can never
end."""


class Host(Protocol):
    """The process that runs handlers."""

    def wait_in_thread(self, job: int) -> AbstractContextManager[Refuse]:
        """Return a context in which a job's slot is released while its thread waits."""

    def wait_on_loop(self, job: int) -> AbstractAsyncContextManager[None]:
        """Return a context in which a job's slot is released while its coroutine waits."""


JOB: ContextVar[int] = ContextVar("mesh_job", default=0)
"""The number of the job whose handler runs in this context, or 0 if there is none."""
HOST: ContextVar[Host | None] = ContextVar("mesh_host", default=None)
"""The `Host` of the current job, in a process that may have several."""
IS_MESH_TASK: ContextVar[bool] = ContextVar("mesh_own_task", default=False)
"""Whether this is a task of a worker or a client, which goes on while the application blocks."""
WAITS_IN_THREAD: dict[Refuse, int] = {}
"""The callbacks for when the application blocks a thread to wait for a task, each with the id of
its thread."""
Turns = AbstractContextManager[Callable[[], None]]
NESTING: list[Callable[[], Turns | None]] = []
"""For each application's event loop, a function that lets a client run that loop's handlers while
the client blocks it."""
_hosts: list[Host] = []
# A process that a handler forks has no slot, and none of the threads that would give one back.
os.register_at_fork(after_in_child=lambda: JOB.set(0))
os.register_at_fork(after_in_child=WAITS_IN_THREAD.clear)
os.register_at_fork(after_in_child=NESTING.clear)


def host_here(host: Host) -> None:
    """Register the `Host` that runs the handlers of this process from now on."""
    _hosts[:] = [host]


def while_waiting() -> AbstractContextManager[Refuse]:
    """Return the context in which a thread waits for a task. In a handler, it frees the slot."""
    job, host = JOB.get(), _host()
    return host.wait_in_thread(job) if job and host else nullcontext(_tell_of_wait)


def while_awaiting() -> AbstractAsyncContextManager[Refuse]:
    """Return the context in which a coroutine waits for a task. In a handler, it frees the slot."""
    job, host = JOB.get(), _host()
    return _awaiting(host, job) if job and host else nullcontext(_refuse_nothing)


def mesh_context() -> Context:
    """Return a new context whose tasks and timers are not the application's."""
    context = Context()
    context.run(IS_MESH_TASK.set, True)
    return context


def handlers_turns() -> Turns | None:
    """Return a context that runs the handlers of the loop that this thread will block, or None."""
    return next(filter(None, (nest() for nest in NESTING.copy())), None) if NESTING else None


def _host() -> Host | None:
    return HOST.get() or (_hosts[0] if _hosts else None)


@asynccontextmanager
async def _awaiting(host: Host, job: int) -> AsyncIterator[Refuse]:
    async with host.wait_on_loop(job):
        yield _refuse_nothing


def _tell_of_wait(task: str) -> None:
    for refuse, thread in WAITS_IN_THREAD.copy().items():
        if thread == threading.get_ident():
            refuse(task)


def _refuse_nothing(task: str) -> None:
    return
