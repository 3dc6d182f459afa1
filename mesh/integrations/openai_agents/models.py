"""Charges the Agents SDK's model requests to the budget, and records them in a durable run."""

import dataclasses
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any

from agents import Agent, FunctionTool, Model, ModelResponse, ModelSettings, RunConfig, Usage
from agents.run_internal.turn_preparation import get_model
from openai.types.responses import Response
from pydantic import TypeAdapter

from mesh.agent import Context, Refused, current_context
from mesh.integrations.durable import units
from mesh.integrations.durable.answers import current_answers
from mesh.integrations.durable.descriptions import fingerprint
from mesh.integrations.durable.metering import Meter
from mesh.models.bounds import prompt_bound

_PARAMETERS = (
    "system_instructions", "input", "model_settings", "tools", "output_schema", "handoffs",
    "tracing",
)  # fmt: skip
"""Those of `Model.get_response` and `Model.stream_response` that may come by position."""
USAGE = TypeAdapter(Usage)
MAIN, IN_TOOL = "main", "tool"
_ORIGIN = ContextVar("mesh_request_origin", default=MAIN)
"""Who sends requests here: the agents of the run itself, a tool's code, or a guardrail by name."""


@contextmanager
def sent_by(origin: str) -> Iterator[None]:
    """Labels the model requests inside a ``with`` block with their origin, such as a guardrail."""
    reset = _ORIGIN.set(origin)
    try:
        yield
    finally:
        _ORIGIN.reset(reset)


def naming_requests(run: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a guardrail's run method, so that its model requests carry the guardrail's name."""

    @wraps(run)
    async def named(guardrail: Any, *given: Any, **how: Any) -> Any:
        with sent_by(f"guardrail {guardrail.get_name()}"):
            return await run(guardrail, *given, **how)

    return named


def find_model(agent: Agent[Any], run_config: RunConfig) -> Any:
    """Returns an agent's model. Inside a handler, it is wrapped to meter and record requests."""
    model, ctx = get_model(agent, run_config), current_context()
    return model if ctx is None else _Proxy(model, agent.name, ctx)


class _Proxy:
    def __init__(self, model: Model, agent: str, ctx: Context) -> None:
        self._model, self._agent, self._ctx = model, agent, ctx
        self._name = str(getattr(model, "model", type(model).__name__))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._model, name)

    async def get_response(self, **request: Any) -> ModelResponse:
        if not units.in_run():
            return await self._send(request)

        async def send() -> Any:
            return _dumped(await self._send(request))

        # One agent may run in several conversations at once, as a guardrail or within a tool.
        items = request["input"]
        identity = json.dumps([items[:1], [item.get("call_id") for item in items]], default=str)
        label, details = f"{self._agent}.request", _details(request, self._name)
        response = _loaded(await units.kept_request(label, identity, send, details=details))
        names = {getattr(tool, "name", None) for tool in request["tools"]}
        names |= {handoff.tool_name for handoff in request["handoffs"]}
        if any(getattr(item, "name", "") in names for item in response.output):
            current_answers().settle(units.workflow()[1].branch, only_latest=True)
        return response

    async def stream_response(self, *given: Any, **named: Any) -> AsyncIterator[Any]:
        if units.in_run():
            raise Refused(
                "NotDurable",
                f"{self._agent} uses streaming, which a durable run cannot record: leave out "
                "`on_stream` and `run_streamed`, or stream in a plain skill",
            )
        meter, request = self._meter({**dict(zip(_PARAMETERS, given, strict=False)), **named})
        usage, is_empty = None, True
        async with meter.reserved():
            async for event in self._model.stream_response(**request):
                usage = getattr(getattr(event, "response", None), "usage", usage)
                is_empty &= event.type != "response.output_text.delta"
                yield event
            _spend(meter, usage or Usage())
            meter.check(None, is_empty=is_empty)

    async def _send(self, request: dict[str, Any]) -> ModelResponse:
        meter, request = self._meter(request)
        async with meter.reserved():
            response = await self._model.get_response(**request)
            _spend(meter, response.usage)
            parts = [
                part for item in response.output if item.type == "message" for part in item.content
            ]
            meter.check(None, is_empty=not any(getattr(part, "text", "") for part in parts))
        return response

    def _meter(self, request: dict[str, Any]) -> tuple[Meter, dict[str, Any]]:
        def prompt() -> int:
            schemas: list[Any] = [
                [tool.name, tool.description, tool.params_json_schema]
                if isinstance(tool, FunctionTool)
                else repr(tool)
                for tool in request["tools"]
            ]
            for handoff in request["handoffs"]:
                schemas += [handoff.tool_name, handoff.tool_description, handoff.input_json_schema]
            output = request["output_schema"]
            if output is not None and not output.is_plain_text():
                schemas.append(output.json_schema())
            return prompt_bound([request["system_instructions"], *request["input"]], schemas)

        settings: ModelSettings = request["model_settings"]
        meter = Meter(self._ctx, self._name, "", prompt, settings.max_tokens)
        if meter.cap:
            settings = dataclasses.replace(settings, max_tokens=meter.cap)
        return meter, {**request, "model_settings": settings}


def _details(request: dict[str, Any], model: str) -> str:
    """What tells apart the requests of agents that have one name and run side by side.

    The agents of the run itself take turns, so their instructions and tools may change while the
    run waits. A guardrail runs in every replay, and its instructions may hold the time.
    """
    origin, output = _ORIGIN.get(), request["output_schema"]
    if origin == MAIN:
        return origin
    schema = None if output is None or output.is_plain_text() else output.json_schema()
    said: list[Any] = [origin, model, schema]
    if origin == IN_TOOL:
        tools = [getattr(tool, "name", "") for tool in request["tools"]]
        said += [request["system_instructions"], request["input"], request["model_settings"], tools]
    return fingerprint(said)


def _spend(meter: Meter, usage: Any) -> None:
    cached = getattr(usage.input_tokens_details, "cached_tokens", 0)
    meter.spend(usage.input_tokens, usage.output_tokens, cached or 0)


def _dumped(response: ModelResponse) -> dict[str, Any]:
    return {
        "output": [item.to_dict(mode="json", warnings=False) for item in response.output],
        "usage": USAGE.dump_python(response.usage, mode="json"),
        "response_id": response.response_id,
        "request_id": response.request_id,
        "raw_usage": response.raw_usage,
    }


def _loaded(record: dict[str, Any]) -> ModelResponse:
    # As leniently as OpenAI's client reads them: providers leave out fields.
    output = Response.construct(output=record["output"]).output
    usage = USAGE.validate_python(record["usage"])
    return ModelResponse(**{**record, "output": output, "usage": usage})
