"""Which handler is running here. Code above `Context` uses `current_context` instead."""

import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

CURRENT: ContextVar[Callable[[], Any] | None] = ContextVar("mesh_context", default=None)
"""Set by whoever runs a handler. A function, since most handlers never need their context."""
IN_WORKER = threading.Event()
"""Set once this process does nothing but run handlers, which an embedded mesh's never does."""
PREPARE = "__mesh_prepare__"
"""An attribute of a handler: a quick function that a worker calls before it takes jobs."""


def running_context() -> Any:
    """Returns the running handler's `Context`, or None. Its own parts cannot name that type."""
    context = CURRENT.get()
    return None if context is None else context()


def has_lost_context() -> bool:
    """Returns whether the caller is in a thread that a handler has started without its context."""
    is_side_thread = threading.current_thread() is not threading.main_thread()
    return IN_WORKER.is_set() and is_side_thread and CURRENT.get() is None
