"""The context of the handler that runs here, for code below it that was not handed one."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mesh.agent.context import Context

CURRENT: ContextVar["Callable[[], Context] | None"] = ContextVar("mesh_context", default=None)
"""Set by whoever runs a handler. A function, since most handlers never need their context."""


def current_context() -> "Context | None":
    """The context of the running handler, also of one that takes none; None outside handlers."""
    context = CURRENT.get()
    return None if context is None else context()
