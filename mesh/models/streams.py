"""The stream readers of the `openai` package, extended to report how a stream ended.

The package ends a stream in the same way after ``[DONE]`` and after a dropped connection. For
servers that send no finish reason, that event is the only sign that the answer is whole.
"""

from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from typing import Any, TypeVar

import anyio
import openai

T = TypeVar("T")


class _Ending:
    is_done = False

    def _has_data(self, event: Any) -> bool:
        """Notes the last event. One without data is a keep-alive, which the package cannot skip."""
        self.is_done |= event.data.startswith("[DONE]")
        return bool(event.data.strip())


class Chunks(openai.Stream[T], _Ending):
    """A stream of completion chunks whose `is_done` says whether the server sent ``[DONE]``."""

    def _iter_events(self) -> Iterator[Any]:
        return filter(self._has_data, super()._iter_events())


class AsyncChunks(openai.AsyncStream[T], _Ending):
    """An async stream of completion chunks whose `is_done` says whether ``[DONE]`` arrived."""

    async def _iter_events(self) -> AsyncGenerator[Any]:
        events = super()._iter_events()
        try:
            async for event in events:
                if self._has_data(event):
                    yield event
        finally:
            # Closing would abandon the HTTP library's inner generators, which trio warns of.
            # A read that is cancelled at once unwinds all of them.
            with anyio.move_on_after(0), suppress(Exception):
                async for _ in events:
                    pass
