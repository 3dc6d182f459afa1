"""Tells a streamed chat completion that has ended from one whose connection was closed early.

The `openai` package ends both in the same way. Some servers send no finish reason and others no
``[DONE]``, so either one shows that the answer has ended.
"""

import sys
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, suppress
from functools import partial
from typing import Any


def watch_end(result: Any, on_reason: Callable[[str], None]) -> None:
    """Makes a stream raise the package's connection error if it stops before its end.

    Args:
        result: What the client returned for a streamed request, before any of it is read.
        on_reason: Is called with the finish reason, if the server sends one.
    """
    openai = sys.modules["openai"]
    # `with_raw_response` returns the same stream each time that it is parsed.
    stream = result.parse() if type(result).__name__ == "LegacyAPIResponse" else result
    if isinstance(stream, openai.Stream | openai.AsyncStream):
        watcher = _Watcher(stream.response.request, on_reason)
        watched = watcher.events if isinstance(stream, openai.Stream) else watcher.async_events
        stream._iter_events = partial(watched, stream._iter_events())  # noqa: SLF001


class _Watcher:
    def __init__(self, request: Any, on_reason: Callable[[str], None]) -> None:
        self._request, self._on_reason = request, on_reason
        self._has_ended = False

    def events(self, events: Iterator[Any]) -> Iterator[Any]:
        yield from map(self._noted, events)
        self._check()

    async def async_events(self, events: AsyncGenerator[Any]) -> AsyncGenerator[Any]:
        async with aclosing(events):
            async for event in events:
                yield self._noted(event)
        self._check()

    def _noted(self, event: Any) -> Any:
        self._has_ended |= event.data.startswith("[DONE]")
        with suppress(ValueError, LookupError, TypeError):
            if reason := event.json()["choices"][0]["finish_reason"]:
                self._has_ended = True
                self._on_reason(reason)
        return event

    def _check(self) -> None:
        if not self._has_ended:
            raise sys.modules["openai"].APIConnectionError(
                message="the model's connection closed in mid-answer, before a finish reason or "
                "[DONE] arrived: a retry may succeed",
                request=self._request,
            )
