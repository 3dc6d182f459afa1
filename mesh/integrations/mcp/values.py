"""Converts an MCP tool's schemas and results to those of a skill."""

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from mcp.types import CallToolResult, ContentBlock, TextContent, Tool

from mesh.core.schemas import compile_schema
from mesh.definitions.limits import TooMuchWork
from mesh.integrations.mcp.errors import ToolFailed

INPUT_SCHEMA_LIMIT = 28 * 1024
OUTPUT_SCHEMA_LIMIT = 11 * 1024
DESCRIPTION_LIMIT = 8 * 1024
"""These three limits are in bytes. Their sum is below the size that peers allow for a skill."""
WRAPPER = "result"
"""The one key of the object into which the SDKs put a result that is no object."""
_WITH_MEDIA: dict[str, Any] = {
    "type": "object",
    "properties": {"result": {}, "media": {"type": "array", "items": {"type": "object"}}},
    "required": ["result", "media"],
}


def description_of(tool: Tool) -> str:
    """Returns a tool's description, or else its title, truncated to `DESCRIPTION_LIMIT`."""
    text = (tool.description or tool.title or "").strip()
    return text.encode(errors="replace")[:DESCRIPTION_LIMIT].decode(errors="ignore")


def schemas_of(tool: Tool, *, media: bool = False) -> tuple[str, str]:
    """Returns the JSON Schemas of a tool's inputs and of its result, as JSON text.

    Constraints that peers cannot check are omitted, and left to the MCP server. With `media`, the
    result's schema describes only the two keys that `value_of` returns.
    """
    # What kind of skill it is, is for the agent's author to say.
    inputs = {key: part for key, part in tool.input_schema.items() if key != "x-mesh"}
    output = _WITH_MEDIA if media else tool.output_schema or {}
    if _wraps(output):
        shared: dict[str, Any] = {key: output[key] for key in ("$schema", "$defs") if key in output}
        inner = output["properties"][WRAPPER]
        if output.get("additionalProperties") is not False:
            # A result with other keys beside the wrapper's is passed on whole.
            inner = {"anyOf": [inner, {"type": "object", "required": [WRAPPER]}]}
        output = {**shared, **inner}
    return (
        _checkable(inputs, INPUT_SCHEMA_LIMIT) or '{"type":"object"}',
        _checkable(output, OUTPUT_SCHEMA_LIMIT) or "{}",
    )


def drops_media(result: CallToolResult) -> bool:
    """Returns whether a result has content that `value_of` returns only with ``media``."""
    has_media = not all(isinstance(block, TextContent) for block in result.content)
    return has_media and result.structured_content is not None and not result.is_error


def value_of(tool: Tool, result: CallToolResult, *, media: bool = False) -> Any:
    """Converts an MCP tool's result to the value that its skill returns.

    The value is the structured content if there is any. Otherwise it is the text or, if the result
    has images or other media, the list of content blocks. With `media`, it is a dict of the
    structured content or the text as ``result``, and the other blocks as ``media``.

    Raises:
        ToolFailed: The result is an error.
    """
    if media:
        plain = [block for block in result.content if isinstance(block, TextContent)]
        others = [block for block in result.content if not isinstance(block, TextContent)]
        value = value_of(tool, result.model_copy(update={"content": plain}))
        return {"result": value, "media": _as_values(others)}
    texts = [block.text for block in result.content if isinstance(block, TextContent)]
    if result.is_error:
        raise ToolFailed("\n".join(texts) or f"the tool {tool.name} failed, and does not say why")
    structured = result.structured_content
    if structured is not None:
        is_wrapped = _wraps(tool.output_schema or {}) and list(structured) == [WRAPPER]
        return structured[WRAPPER] if is_wrapped else structured
    if len(texts) == len(result.content):
        return "\n".join(texts) if texts else None
    return _as_values(result.content)


def _as_values(blocks: Sequence[ContentBlock]) -> list[dict[str, Any]]:
    return [block.model_dump(mode="json", by_alias=True, exclude_none=True) for block in blocks]


def _wraps(schema: dict[str, Any]) -> bool:
    match schema:
        case {"type": "object", "properties": dict(named), "required": required}:
            return list(named) == required == [WRAPPER] and isinstance(named[WRAPPER], dict)
    return False


def _checkable(schema: dict[str, Any], limit: int) -> str:
    """Returns the schema if peers can check it, else one without patterns, else ""."""
    for candidate in (schema, _without_patterns(schema)):
        text = json.dumps(candidate, separators=(",", ":"))
        if len(text) <= limit:
            with suppress(ValueError, TooMuchWork):
                compile_schema(text.encode())
                return text
    return ""


def _without_patterns(part: Any) -> Any:
    if isinstance(part, list):
        return [_without_patterns(each) for each in part]
    if not isinstance(part, dict):
        return part
    # Without their patterns, several branches of a oneOf may fit.
    return {
        "anyOf" if key == "oneOf" else key: _without_patterns(each)
        for key, each in part.items()
        if not (key == "pattern" and isinstance(each, str))
    }
