"""Lets a tool cancel its durable run with `RunContext.cancel`.

pydantic-ai refuses that inside a step, because a replay does not call the tool. Here it ends only
the tool call, whose record says so. The run is cancelled once that record exists, as in a replay.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from threading import Event, get_ident
from typing import Any

from pydantic_ai import RunContext

from mesh.agent.workflow.step_positions import STEP
from mesh.integrations.durable import units
from mesh.integrations.pydantic_ai import patches
from mesh.packages.patching import Function

CANCELS = "mesh_cancels"
"""The key in the record of a tool call that has cancelled its run."""

_CALL: ContextVar[tuple[str, Callable[[], None]] | None] = ContextVar(
    "mesh_cancellable_call", default=None
)
"""The step of the tool call here, and the function that cancels it."""


async def cancellable(call: units.Body) -> Any:
    """Returns the record of a tool call. If the tool cancels its run, it ends at its next await."""
    is_cancelled, thread, limit = Event(), get_ident(), asyncio.timeout(None)
    record = None

    def cancel() -> None:
        if get_ident() == thread and not is_cancelled.is_set():  # A thread cannot be stopped.
            limit.reschedule(0)
        is_cancelled.set()

    reset = _CALL.set((STEP.get(), cancel))
    try:
        async with limit:
            record = await call()
    except TimeoutError:
        if not limit.expired():
            raise
    finally:
        _CALL.reset(reset)
    if is_cancelled.is_set():
        return {"kind": "tool_return", "result": None, CANCELS: True}
    return record


def cancel_as_recorded(record: dict[str, Any], ctx: RunContext[Any]) -> None:
    """Cancels the run if the recorded tool call has done so."""
    if record.pop(CANCELS, False):
        ctx.cancel()


def _cancel_call(refuse: Function, guard: Any) -> None:
    call = _CALL.get()
    if call is not None and call[0] == STEP.get():
        call[1]()
    else:
        refuse(guard)


patches.CANCEL_IN_STEP.apply(lambda refuse: lambda guard: _cancel_call(refuse, guard))
