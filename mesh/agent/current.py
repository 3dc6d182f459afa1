"""The context of the handler that runs here, for code below it that was not handed one."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mesh.agent.context.context import Context

CURRENT: ContextVar["Callable[[], Context] | None"] = ContextVar("mesh_context", default=None)
"""Set by whoever runs a handler. A function, since most handlers never need their context."""


def current_context() -> "Context | None":
    """Returns the running handler's context, or None outside a handler.

    This works even if the handler has no context parameter.
    """
    context = CURRENT.get()
    return None if context is None else context()
