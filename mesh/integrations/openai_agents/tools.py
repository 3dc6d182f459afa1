"""Calls of the SDK's function tools as steps."""

from functools import partial
from typing import Any

from agents import FunctionTool
from agents.tool import _FunctionToolInvocationResult as Invoked
from agents.tool import _invoke_function_tool_with_metadata as invoke
from agents.tool_context import ToolContext
from pydantic_core import to_jsonable_python

from mesh.integrations.durable import units


async def call_tool(
    *, function_tool: FunctionTool, context: ToolContext[Any], arguments: str
) -> Invoked:
    """Calls a tool as the SDK does; in a run its output is kept."""
    call = partial(invoke, function_tool=function_tool, context=context, arguments=arguments)
    if not units.in_run():
        return await call()
    identity = f"{context.tool_call_id}/{arguments}"
    if function_tool._is_agent_tool:  # noqa: SLF001
        # Its run may stop for approval, which no output tells. It is replayed from its own steps.
        with units.lane(f"{function_tool.name}/{identity}"):
            return await call()

    async def body() -> Any:
        invoked = await call()
        value = to_jsonable_python(invoked.output, bytes_mode="base64", fallback=str)
        text = str(invoked.output)
        return [value, None if text == str(value) else text, invoked.is_sdk_generated_error]

    value, text, is_error = await units.kept(function_tool.name, identity, body)
    return Invoked(value if text is None else _printing(value, text), is_error)


def _printing(value: Any, text: str) -> Any:
    """JSON data that prints as the object did: the SDK tells the model `str(output)`."""
    if not isinstance(value, dict | list):
        return text
    output = _Object(value) if isinstance(value, dict) else _Array(value)
    output.text = text
    return output


class _Printed:
    text = ""

    def __str__(self) -> str:
        return self.text


class _Object(_Printed, dict[str, Any]):
    pass


class _Array(_Printed, list[Any]):
    pass
