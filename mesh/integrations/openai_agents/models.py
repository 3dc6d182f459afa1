"""Requests of the SDK to its models: within the budget in any handler, and steps in a run."""

import dataclasses
import json
from collections.abc import AsyncIterator
from typing import Any

from agents import Agent, FunctionTool, Model, ModelResponse, ModelSettings, RunConfig, Usage
from agents.run_internal.turn_preparation import get_model
from openai.types.responses import Response
from pydantic import TypeAdapter

from mesh.agent import Context, Refused, current_context
from mesh.integrations.durable import units
from mesh.integrations.durable.metering import Meter
from mesh.models.bounds import prompt_bound

_PARAMETERS = (
    "system_instructions", "input", "model_settings", "tools", "output_schema", "handoffs",
    "tracing",
)  # fmt: skip
"""Those of `Model.get_response` and `Model.stream_response` that may come by position."""
_USAGE = TypeAdapter(Usage)


def find_model(agent: Agent[Any], run_config: RunConfig) -> Any:
    """The model that the SDK finds for an agent; in a handler, a proxy of it."""
    model, ctx = get_model(agent, run_config), current_context()
    return model if ctx is None else _Proxy(model, agent.name, ctx)


class _Proxy:
    def __init__(self, model: Model, agent: str, ctx: Context) -> None:
        self._model, self._agent, self._ctx = model, agent, ctx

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
        return _loaded(await units.kept_request(f"{self._agent}.request", identity, send))

    async def stream_response(self, *given: Any, **named: Any) -> AsyncIterator[Any]:
        if units.in_run():
            raise Refused(
                "NotDurable",
                f"{self._agent} streams, and a stream is not kept: leave out `on_stream` and "
                "`run_streamed`, or stream in a plain skill",
            )
        meter, request = self._meter({**dict(zip(_PARAMETERS, given, strict=False)), **named})
        usage = None
        async with meter.reserved():
            async for event in self._model.stream_response(**request):
                usage = getattr(getattr(event, "response", None), "usage", usage)
                yield event
            _spend(meter, usage or Usage())

    async def _send(self, request: dict[str, Any]) -> ModelResponse:
        meter, request = self._meter(request)
        async with meter.reserved():
            response = await self._model.get_response(**request)
            _spend(meter, response.usage)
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
        name = str(getattr(self._model, "model", type(self._model).__name__))
        meter = Meter(self._ctx, name, "", prompt, settings.max_tokens)
        if meter.cap:
            settings = dataclasses.replace(settings, max_tokens=meter.cap)
        return meter, {**request, "model_settings": settings}


def _spend(meter: Meter, usage: Any) -> None:
    cached = getattr(usage.input_tokens_details, "cached_tokens", 0)
    meter.spend(usage.input_tokens, usage.output_tokens, cached or 0)


def _dumped(response: ModelResponse) -> dict[str, Any]:
    return {
        "output": [item.to_dict(mode="json", warnings=False) for item in response.output],
        "usage": _USAGE.dump_python(response.usage, mode="json"),
        "response_id": response.response_id,
        "request_id": response.request_id,
        "raw_usage": response.raw_usage,
    }


def _loaded(record: dict[str, Any]) -> ModelResponse:
    # As leniently as OpenAI's client reads them: providers leave out fields.
    output = Response.construct(output=record["output"]).output
    usage = _USAGE.validate_python(record["usage"])
    return ModelResponse(**{**record, "output": output, "usage": usage})
