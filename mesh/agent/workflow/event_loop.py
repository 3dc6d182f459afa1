"""What handlers need of the running event loop, whether that is asyncio's or trio's.

The loops are imported when they are first needed: a worker of plain handlers has no use for them.
"""

from collections.abc import Callable
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from mesh.agent.workflow.scheduler import Function

if TYPE_CHECKING:
    from mesh.agent.jobs.children import Event

_tasks: set[Any] = set()
"""asyncio keeps only weak references to its tasks."""


async def run_all(functions: list[Function], stop: "Event | None") -> None:
    """Run functions side by side until all have ended; `stop` cancels those that have not."""
    import anyio

    left = len(functions)

    async def run(function: Function) -> None:
        nonlocal left
        try:
            await function()
        finally:
            left -= 1
            if not left and stop is not None:
                stop.set()

    async with anyio.create_task_group() as group:
        for function in functions:
            group.start_soon(run, function)
        if stop is not None:
            await stop.wait()
            if left:
                group.cancel_scope.cancel()


def spawn(function: Function) -> Callable[[], object]:
    """Run a function in a task that outlives its caller, and return what cancels it."""
    import asyncio

    try:
        task = asyncio.get_running_loop().create_task(function())
    except RuntimeError:
        return _spawn_on_trio(function)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task.cancel


def _spawn_on_trio(function: Function) -> Callable[[], object]:
    import trio

    scope = trio.CancelScope()

    async def run() -> None:
        with scope:
            await function()

    trio.lowlevel.spawn_system_task(run, context=copy_context())
    return scope.cancel


async def checkpoint() -> None:
    """Let the loop's other tasks run."""
    import anyio.lowlevel

    await anyio.lowlevel.checkpoint()


def deadline() -> float:
    """When the cancel scopes of trio or anyio around the caller run out, by the loop's clock."""
    import anyio

    return anyio.current_effective_deadline()


def time_until(moment: float) -> float:
    """Seconds until a time by the loop's clock."""
    import anyio

    return moment - anyio.current_time()
