"""Detects handlers that try to use a real event loop under `LocalMesh`.

While a handler runs, asyncio sees a stand-in loop that rejects every use, such as `asyncio.sleep`,
`create_task`, sockets and threads. trio and anyio notice by themselves that they are not running,
and their errors are recognised.
"""

from asyncio import _get_running_loop, _set_running_loop
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from mesh.testing.errors import ForeignAwait, foreign_await

_HOMELESS_KINDS = frozenset({"AsyncLibraryNotFoundError", "NoEventLoopError"})
_HOMELESS_TEXTS = (
    "must be called from async context",
    "no running event loop",
    "should be used inside a task",
    "cannot determine the parent task",
    "no current event loop",
)


class RefusingLoop:
    """A stand-in for asyncio's running loop that raises `ForeignAwait` if a handler uses it."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """Takes the virtual clock, in seconds."""
        self._clock = clock
        self._skill = ""
        self._noticed: ForeignAwait | None = None

    def time(self) -> float:
        """Returns the virtual time in seconds."""
        return self._clock()

    def is_running(self) -> bool:
        """Returns True, because the loop must seem to be running to a handler."""
        return True

    def is_closed(self) -> bool:
        """Returns False, because the loop must seem to be open while a handler runs."""
        return False

    def get_debug(self) -> bool:
        """Returns False. asyncio's own classes call this."""
        return False

    def __getattr__(self, name: str) -> Any:
        """Refuses everything else that a loop could do."""
        self._noticed = foreign_await(self._skill, f"asyncio's event loop ({name})")
        raise self._noticed

    @contextmanager
    def guarding(self, skill: str) -> Iterator[None]:
        """Installs this object as the running loop while a handler of `skill` takes a step.

        Raises:
            ForeignAwait: The handler tried to use the loop, even if it caught the resulting error.
        """
        before = _get_running_loop()
        self._skill, self._noticed = skill, None
        _set_running_loop(self)  # type: ignore[arg-type]  # it refuses to be one
        try:
            yield
        finally:
            _set_running_loop(before)
        if self._noticed is not None:
            raise self._noticed


@contextmanager
def without_loop() -> Iterator[None]:
    """Hides the running asyncio loop during a ``with`` block, so that code can run its own."""
    before = _get_running_loop()
    _set_running_loop(None)
    try:
        yield
    finally:
        _set_running_loop(before)


def homeless(skill: str, error: BaseException | None) -> ForeignAwait | None:
    """Returns a `ForeignAwait` if a handler's error means "no running event loop", else None."""
    seen: list[BaseException] = []
    while error is not None and error not in seen:
        text = str(error)
        lost = type(error).__name__ in _HOMELESS_KINDS or (
            isinstance(error, RuntimeError) and any(known in text for known in _HOMELESS_TEXTS)
        )
        if lost:
            return foreign_await(skill, f"an event loop that does not run ({text})")
        seen.append(error)
        error = error.__cause__ or error.__context__
    return None
