"""Hands a model's events to a durable pydantic-ai run while the request is still under way.

pydantic-ai's durable model reads a stream to its end inside the step, and only then gives the run
the answer in one piece. Here that model runs beside the run. Its step passes each event on and
records it, so a replay sees the same events.
"""

from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import Any

from pydantic import ConfigDict, TypeAdapter
from pydantic_ai import (
    ModelMessage,
    ModelResponse,
    ModelSettings,
    PartDeltaEvent,
    RunContext,
    TextPartDelta,
)
from pydantic_ai.messages import ModelResponseStreamEvent
from pydantic_ai.models import (
    Model,
    ModelRequestParameters,
    StreamedResponse,
)
from pydantic_core import to_json

from mesh.agent.context.live_feeds import Emit, Feed
from mesh.agent.workflow.stream_checks import Reading
from mesh.integrations.durable import units
from mesh.integrations.pydantic_ai import patches
from mesh.packages.patching import Function

GROUP_LIMIT = 8
"""The most events that debouncing joins."""
GROUP_GROWTH = 32
"""After every so many events, debouncing joins one more."""

_EVENT: TypeAdapter[ModelResponseStreamEvent] = TypeAdapter(
    ModelResponseStreamEvent,
    config=ConfigDict(defer_build=True, ser_json_bytes="base64", val_json_bytes="base64"),
)
_TO_STEP: ContextVar[Emit] = ContextVar("mesh_events_to_step")
_TO_RUN: ContextVar[Emit] = ContextVar("mesh_events_to_run")


async def record_events(ctx: RunContext[Any], events: AsyncIterable[Any]) -> None:
    """Passes a model's events to the step of `kept_events` that this runs in."""
    emit = _TO_STEP.get()
    async for event in events:
        emit(_dumped(replace(event, origin=None)))


async def kept_events(label: str, identity: str, send: units.Body, **how: Any) -> Any:
    """Does what `units.kept_request` does, for the streamed request of a `LiveModel`."""

    async def streamed(emit: Emit) -> Any:
        _TO_STEP.set(emit)
        return await send()

    async with aclosing(units.kept_stream(label, identity, streamed, **how)) as stream:
        async for chunk in stream:
            _TO_RUN.get()(_loaded(chunk))
    return stream.value


class LiveModel(patches.OutermostModel):
    """Wraps pydantic-ai's durable model, so that its streams start with their first event."""

    @asynccontextmanager
    async def request_stream(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
        run_context: RunContext[Any] | None = None,
    ) -> AsyncGenerator[StreamedResponse]:
        """Opens a stream whose events end once the answer is recorded."""

        async def request(emit: Emit) -> StreamedResponse:
            _TO_RUN.set(emit)
            async with self.wrapped.request_stream(
                messages, model_settings, model_request_parameters, run_context
            ) as recorded:
                return recorded

        _, step_runner = units.workflow()
        async with aclosing(Feed(step_runner, request)) as feed:
            first = await anext(feed, None)
            if first is None:  # An earlier release recorded answers without their events.
                yield feed.value
                return
            try:
                yield _LiveResponse(self, model_request_parameters, first, feed)
            finally:
                # A handler that has left early acts on what it saw, so that must be recorded.
                if step_runner.scheduler.error is None and not step_runner.asking.is_cancelled:
                    await feed.finish()


class _LiveResponse(patches.RelayedResponse):
    def __init__(
        self, model: Model, parameters: ModelRequestParameters, first: Any, feed: Feed
    ) -> None:
        unfinished = ModelResponse([], model_name=model.model_name, provider_name=model.system)
        super().__init__(unfinished, model_request_parameters=parameters, replay_events=[])
        self.relay(self._events(first, feed))

    async def _events(self, event: Any, feed: Feed) -> AsyncIterator[ModelResponseStreamEvent]:
        reading = Reading(units.workflow()[1])
        while event is not None:
            await reading.before_item(None)
            if self.cancelled:
                return
            self.add_event(event)
            yield event
            event = await anext(feed, None)
        reading.end()
        self.response = feed.value.get()
        async for _ in feed.value:  # This raises the error that ended the stream, if any.
            pass
        self.mark_finished()


def _dumped(event: ModelResponseStreamEvent) -> Any:
    if not isinstance(event, PartDeltaEvent):
        return _EVENT.dump_python(event, mode="json")
    if isinstance(event.delta, TextPartDelta):
        short = [event.index, event.delta.content_delta]
        if _loaded(short) == event:
            return short
    return _EVENT.dump_python(event, mode="json", exclude_none=True)


def _loaded(chunk: Any) -> ModelResponseStreamEvent:
    if isinstance(chunk, list):
        return PartDeltaEvent(index=chunk[0], delta=TextPartDelta(chunk[1]))
    return _EVENT.validate_json(to_json(chunk))


@asynccontextmanager
async def _debounced(
    by_time: Function, aiterable: AsyncIterable[Any], soft_max_interval: float | None
) -> AsyncGenerator[AsyncIterable[list[Any]]]:
    """Groups the events of a durable run by count, because a replay gets them all at once."""
    is_counted = soft_max_interval is not None and units.in_run()
    async with (
        by_time(aiterable, None if is_counted else soft_max_interval) as groups,
        aclosing(_counted(groups)) as counted,
    ):
        yield counted if is_counted else groups


async def _counted(singles: AsyncIterable[list[Any]]) -> AsyncGenerator[list[Any]]:
    group: list[Any] = []
    seen = 0
    async for single in singles:
        group += single
        if len(group) >= min(1 + seen // GROUP_GROWTH, GROUP_LIMIT):
            yield group
            seen, group = seen + len(group), []
    if group:
        yield group


patches.DEBOUNCE.apply(lambda original: partial(_debounced, original))
