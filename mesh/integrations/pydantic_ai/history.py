"""Keeps a pydantic-ai agent's message history in an actor's memory.

Messages are stored as the run goes on, so that a turn which is interrupted keeps what it did. But a
model's answer is stored only once a retry can no longer replace it: when one of its tools is about
to run, when a steering message follows it, or when the run has succeeded.

pydantic-ai makes one message of a round's results when the last call ends. Until that is stored, a
second list says which calls have started and what they returned, so that the next run can close
the round if this one stops.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from contextvars import ContextVar
from copy import deepcopy
from dataclasses import replace
from typing import Any, cast

from pydantic_ai import (
    AgentRunResult,
    ApprovalRequired,
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    RunContext,
    SystemPromptPart,
    ToolCallPart,
    ToolDefinition,
    ToolReturnPart,
    UserPromptPart,
)
from pydantic_ai.capabilities import AbstractCapability, ValidatedToolArgs, WrapToolExecuteHandler
from pydantic_ai.messages import repair_messages
from pydantic_ai.models import ModelRequestContext
from pydantic_core import to_json

from mesh.agent import Refused
from mesh.integrations.durable import units
from mesh.integrations.durable.answers import current_answers
from mesh.integrations.durable.conversations import (
    INTERRUPTED,
    NOT_STARTED,
    REMOVED,
    Shorten,
    Steer,
    Transcript,
    steering_messages,
)
from mesh.integrations.pydantic_ai import patches
from mesh.packages.patching import Function

_FINAL_RESULTS: ContextVar[list[ModelRequest]] = ContextVar("mesh_final_tool_results")
"""The results of the tool calls in a run's last answer, which `run_stream` shows to no hook."""


class MeshHistory(AbstractCapability[Any]):
    """A pydantic-ai capability that continues the conversation in the running actor's memory.

    Give it to an agent with `MeshDurability`, or to one of its runs, in place of
    ``message_history=``. All actors can share one such object.

    Args:
        name: The name of the list in the actor's memory.
        limit: The most earlier messages that a run starts with, besides the system prompt.
        steer: In a handler with ``busy="steer"``, the name of the input that holds the user's
            message, or a function from a call's inputs to a prompt. The run then takes the
            waiting calls before each model request.
    """

    def __init__(
        self, name: str = "messages", *, limit: int | None = None, steer: Steer | None = None
    ) -> None:
        if limit is not None and limit < 1:
            raise ValueError(f"limit must be at least 1, or None for all messages, not {limit}")
        self._calls = Transcript(calls := f"{name}/calls")
        self._transcript = Transcript(name, supersedes=(calls,))
        self._limit = limit
        self._steer = steer

    @classmethod
    def get_serialization_name(cls) -> str | None:
        """Returns None, because an agent's spec cannot describe this capability."""
        return None

    async def messages(self) -> list[ModelMessage]:
        """Returns all stored messages of the conversation. An actor's query may call this too."""
        return _loaded(await self._transcript.read())

    async def replace(self, messages: Sequence[ModelMessage]) -> None:
        """Replaces the stored messages in one step, for example with a summary or with nothing."""

        async def dumped() -> list[Any]:
            return _dumped(messages)

        # New messages hold the time, so a replay needs those of the first run.
        with units.run("MeshHistory.replace"):
            await self._transcript.replace(await units.kept("new history", "", dumped))

    async def for_run(self, ctx: RunContext[Any]) -> AbstractCapability[Any]:
        """Returns the capability that loads and stores the messages of one run."""
        return _RunHistory(self._transcript, self._calls, self._limit, self._steer)


class _RunHistory(AbstractCapability[Any]):
    def __init__(
        self, transcript: Transcript, calls: Transcript, limit: int | None, steer: Steer | None
    ) -> None:
        self._transcript = transcript
        self._calls = calls
        self._limit = limit
        self._steer = steer
        self._stored: Counter[object] = Counter()
        self._storing = asyncio.Lock()
        self._is_settled = True
        """Whether a retry would keep all answers so far."""
        self._final_results: list[ModelRequest] = []

    async def before_run(self, ctx: RunContext[Any]) -> None:
        self._lane = units.workflow()[1].branch
        if not ctx.in_durable_context:
            raise units.refusal(
                "NotDurable",
                "MeshHistory needs a durable run: add MeshDurability() to the agent's capabilities",
            )
        if ctx.messages:
            raise Refused(
                "InvalidOption",
                "the run has both MeshHistory and earlier messages: leave out message_history=, "
                "and store those messages once with `await history.replace(messages)`",
            )
        _FINAL_RESULTS.set(self._final_results)
        await self._transcript.remove_refused(_without_content)
        await self._close_stopped_round()
        # Without a prompt, the run continues deferred tool calls instead of closing them.
        has_prompt = ctx.prompt is not None
        ctx.messages[:] = repair_messages(await self._recent(), repair_last_response=has_prompt)
        self._take_new(ctx, ctx.messages)  # An earlier run may have had the same id.

    async def before_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        for prompt in await steering_messages(self._steer):
            ctx.enqueue(UserPromptPart(prompt))
            self._is_settled = True
        return request_context

    async def prepare_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        if self._is_settled:
            await self._store(ctx, ctx.messages)
            self._is_settled = False
        return request_context

    async def wrap_tool_execute(
        self,
        ctx: RunContext[Any],
        *,
        call: ToolCallPart,
        tool_def: ToolDefinition,
        args: ValidatedToolArgs,
        handler: WrapToolExecuteHandler,
    ) -> Any:
        self._is_settled = True
        await self._store(ctx, ctx.messages)
        await self._note(call, ModelResponse([call]), ModelRequest([_closed(call, INTERRUPTED)]))
        try:
            result = await handler(args)
        except ApprovalRequired:
            await self._note(call, ModelRequest([_closed(call, NOT_STARTED)]))
            raise
        part, *_ = patches.build_tool_return_part(result, call=call, tool_kind=call.tool_kind)
        with suppress(Refused):  # A result that is too large must not stop the other calls.
            await self._note(call, ModelRequest([part]))
        return result

    async def after_run(
        self, ctx: RunContext[Any], *, result: AgentRunResult[Any]
    ) -> AgentRunResult[Any]:
        messages = result.all_messages()
        unseen = [each for each in self._final_results if each not in messages]
        await self._store(ctx, [*messages, *unseen])
        return result

    async def on_run_error(
        self, ctx: RunContext[Any], *, error: BaseException
    ) -> AgentRunResult[Any]:
        await self._transcript.note_failure(error)
        raise error

    async def _note(self, call: ToolCallPart, *messages: ModelMessage) -> None:
        with units.workflow()[1].in_lane(lambda: self._lane):
            await self._calls.append(_dumped(messages), call.tool_call_id)

    async def _close_stopped_round(self) -> None:
        """Stores a result for each call of a round that an earlier run did not finish."""
        noted = [part for each in _loaded(await self._calls.read()) for part in each.parts]
        if not noted:
            return
        closing: list[ModelMessage] = []
        calls = _open_calls(_loaded(await self._transcript.read(-2)))
        if not calls:  # `run_stream` runs the tools of its last answer before it adds that answer.
            calls = {each.tool_call_id: each for each in noted if isinstance(each, ToolCallPart)}
            closing.append(ModelResponse(list(calls.values())))
        results = {each.tool_call_id: each for each in noted if isinstance(each, ToolReturnPart)}
        # Each result has its own message, because together they may be too large for one.
        for id, call in calls.items():
            closing.append(ModelRequest([results.get(id) or _closed(call, NOT_STARTED)]))
        await self._transcript.append(_dumped(closing), "stopped round")

    async def _recent(self) -> list[ModelMessage]:
        """Reads the system prompt, and as many whole turns as the limit allows."""
        if self._limit is None:
            return _loaded(await self._transcript.read())
        messages = _loaded(await self._transcript.read(-self._limit - 1))
        if len(messages) <= self._limit:
            return messages
        del messages[0]
        while messages and not any(isinstance(part, UserPromptPart) for part in messages[0].parts):
            del messages[0]
        (first,) = _loaded(await self._transcript.read(0, 1))
        system = [part for part in first.parts if isinstance(part, SystemPromptPart)]
        return [ModelRequest(system), *messages] if system else messages

    async def _store(self, ctx: RunContext[Any], messages: list[ModelMessage]) -> None:
        """Appends this run's new messages. Of concurrent tool calls, the first one does it."""
        async with self._storing:
            current_answers().settle(self._lane)
            with units.workflow()[1].in_lane(lambda: self._lane):
                await self._transcript.append(_dumped(self._take_new(ctx, messages)))

    def _take_new(self, ctx: RunContext[Any], messages: list[ModelMessage]) -> list[ModelMessage]:
        # A history processor may copy and drop messages, so positions do not identify them.
        seen: Counter[object] = Counter()
        new = []
        for message in messages:
            key = (message.kind, message.timestamp)
            seen[key] += message.run_id == ctx.run_id
            if seen[key] > self._stored[key]:
                self._stored[key] += 1
                new.append(message)
        return new


def _dumped(messages: Sequence[ModelMessage]) -> list[Any]:
    return list(ModelMessagesTypeAdapter.dump_python(list(messages), mode="json"))


def _loaded(stored: list[Any]) -> list[ModelMessage]:
    return ModelMessagesTypeAdapter.validate_json(to_json([*map(_native, stored)]))


def _native(message: dict[str, Any]) -> dict[str, Any]:
    """Converts what ``keep_partial=`` has appended. It gets a fixed time, so replays agree."""
    if "kind" in message:
        return message
    parts = [{"part_kind": "text", "content": message["content"]}]
    return {"kind": "response", "parts": parts, "timestamp": 0}


def _open_calls(messages: list[ModelMessage]) -> dict[str, ToolCallPart]:
    calls: dict[str, ToolCallPart] = {}
    for part in (part for message in messages for part in message.parts):
        if isinstance(part, ToolCallPart):
            calls[part.tool_call_id] = part
        else:
            calls.pop(getattr(part, "tool_call_id", ""), None)
    return calls


def _closed(call: ToolCallPart, text: str) -> ToolReturnPart:
    """Returns pydantic-ai's result for a call that has none, with another text."""
    part = cast(ToolReturnPart, repair_messages([ModelResponse([call])])[-1].parts[0])
    return replace(part, content=text)


def _without_content(message: dict[str, Any], shorten: Shorten) -> dict[str, Any] | None:
    if message.get("kind") != "request":
        return None
    message = deepcopy(message)
    for part in message["parts"]:
        if part["part_kind"] == "user-prompt":
            part["content"] = REMOVED
        elif part["part_kind"] == "tool-return" and not part.get("tool_kind"):
            part["content"] = shorten(part["content"])
    return message


def _noting_final_results(original: Function) -> Function:
    def final_results(*given: Any, **named: Any) -> Any:
        request = original(*given, **named)
        _FINAL_RESULTS.get([]).append(request)
        return request

    return final_results


patches.FINAL_RESULTS.apply(_noting_final_results)
