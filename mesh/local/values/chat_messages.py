"""Reads the chat messages of providers and frameworks into one form, for people to look at.

The form is that of OpenTelemetry's ``gen_ai`` conventions: a message has a ``role`` and ``parts``.
A part is a ``text`` or ``reasoning`` with its ``content``, a ``tool_call`` with its ``id``,
``name`` and ``arguments``, or a ``tool_call_response`` with its ``id`` and ``response``. Of
anything else, such as an image, only the kind is kept, as the ``content`` of an ``omitted`` part.

The input is plain data in this form, or in that of OpenAI's two APIs, Anthropic, LangChain or
pydantic-ai. It may be malformed in any way.
"""

import json
import math
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

Message = dict[str, Any]
Part = dict[str, Any]

TEXT, REASONING, OMITTED = "text", "reasoning", "omitted"
TOOL_CALL, TOOL_RESPONSE = "tool_call", "tool_call_response"
DEPTH_LIMIT = 24
"""How many levels of a tool's arguments or result are kept."""
_ROLES = {
    "human": "user", "user-prompt": "user", "retry-prompt": "user", "request": "user",
    "ai": "assistant", "AIMessageChunk": "assistant", "response": "assistant",
    "reasoning": "assistant", "system": "system", "developer": "system", "system-prompt": "system",
    "tool": "tool",
}  # fmt: skip
_CALLS = ("_call", "-call", "tool_use", "function")
_RESPONSES = ("_call_output", "tool_result", "tool-return", TOOL_RESPONSE)


def messages_of(value: Any) -> list[Message]:
    """Returns the messages in one item or in a list of items. Other items are left out."""
    found: list[Message] = []
    was_fragment = False
    for item in value if isinstance(value, list | tuple) else [value]:
        if not isinstance(item, dict):
            continue
        # The Responses API has separate items for the reasoning and the calls of one answer.
        is_fragment = "role" not in item and _kind_of(item).endswith((REASONING, *_CALLS))
        continues = is_fragment or was_fragment
        for role, part in _parts_with_roles(item):
            if continues and found and found[-1]["role"] == role != "tool":
                found[-1]["parts"].append(part)
            else:
                found.append({"role": role, "parts": [part]})
            continues = True
        was_fragment = is_fragment
    return found


def notice(text: str) -> Message:
    """Returns what stands in a conversation in place of messages that cannot be shown."""
    return {"role": "notice", "parts": [{"type": OMITTED, "content": text}]}


def _parts_with_roles(item: dict[str, Any]) -> Iterator[tuple[str, Part]]:
    kind, role = _kind_of(item), item.get("role")
    if kind in _ROLES and isinstance(item.get("data"), dict):  # LangChain's stored form
        item = item["data"]
    if not isinstance(role, str) and kind.endswith((REASONING, *_CALLS, *_RESPONSES)):
        role, item = "assistant", {"parts": [item]}
    role = _ROLES.get(role, _text(role)) if isinstance(role, str) else _ROLES.get(kind)
    if role is None:
        return
    if role == "tool" and "parts" not in item:
        yield role, _response(item)
        return
    calls = [_call(each) for each in _listed(item.get("tool_calls")) if isinstance(each, dict)]
    for block in _listed(_first(item, "parts", "content", "refusal")):
        is_prompt = isinstance(block, dict) and _kind_of(block).endswith("-prompt")
        own = _ROLES.get(_kind_of(block), role) if is_prompt else role
        is_nested = is_prompt and _kind_of(block) == "user-prompt"
        for part in map(_part, _listed(block.get("content")) if is_nested else [block]):
            # LangChain lists a call both among the provider's blocks and by itself.
            if part.get("content") != "" and not (calls and part["type"] == TOOL_CALL):
                yield "tool" if part["type"] == TOOL_RESPONSE else own, part
    yield from ((role, call) for call in calls)


def _part(block: Any) -> Part:
    if not isinstance(block, dict):
        return {"type": TEXT, "content": _text(block)}
    kind = _kind_of(block)
    if kind.endswith(_RESPONSES) or (kind == "retry-prompt" and block.get("tool_name")):
        return _response(block)
    if kind.endswith(_CALLS):
        return _call(block)
    said = _first(block, "text", "content", "refusal", "thinking", "reasoning", "summary")
    if kind in (REASONING, "thinking"):
        texts = (it.get("text") if isinstance(it, dict) else it for it in _listed(said))
        return {"type": REASONING, "content": "\n\n".join(map(_text, texts))}
    if kind.endswith((TEXT, "refusal", "-prompt", "text-content")) or not kind:
        return {"type": TEXT, "content": _text(block if said is None and not kind else said)}
    return {"type": OMITTED, "content": _text(said if kind == OMITTED else kind)}


def _call(block: dict[str, Any]) -> Part:
    named = block["function"] if isinstance(block.get("function"), dict) else block
    arguments = _first(named, "arguments", "args", "input", "action")
    if isinstance(arguments, str) and arguments.startswith("{"):
        with suppress(ValueError, RecursionError):
            arguments = json.loads(arguments)
    name = _text(_first(named, "name", "tool_name", "type"))
    return {"type": TOOL_CALL, "id": _id_of(block), "name": name, "arguments": _plain(arguments)}


def _response(block: dict[str, Any]) -> Part:
    response = _plain(_first(block, "response", "output", "content"))
    return {"type": TOOL_RESPONSE, "id": _id_of(block), "response": response}


def _id_of(block: dict[str, Any]) -> str:
    return _text(_first(block, "tool_call_id", "tool_use_id", "call_id", "id"))


def _kind_of(block: dict[str, Any]) -> str:
    kind = _first(block, "part_kind", "type", "kind")
    return kind if isinstance(kind, str) else ""


def _first(block: dict[str, Any], *names: str) -> Any:
    return next((block[name] for name in names if block.get(name) is not None), None)


def _listed(value: Any) -> list[Any]:
    return list(value) if isinstance(value, list | tuple) else [] if value is None else [value]


def _text(value: Any) -> str:
    plain = "" if value is None else _plain(value)
    return plain if isinstance(plain, str) else json.dumps(plain, ensure_ascii=False)


def _plain(value: Any, depth: int = 0) -> Any:
    """Returns data that both JSON and MessagePack can hold."""
    if depth > DEPTH_LIMIT:
        return "…"
    if (type(value) is str and value.isascii()) or (type(value) is int and abs(value) < 2**63):
        return value  # Nearly all items end here.
    if isinstance(value, dict):
        return {_plain(str(key)): _plain(each, depth + 1) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(each, depth + 1) for each in value]
    if isinstance(value, bytes):
        return f"[{len(value):,} bytes]"
    is_small = isinstance(value, int) and abs(value) < 2**63
    if value is None or is_small or (isinstance(value, float) and math.isfinite(value)):
        return value
    return str(value).encode(errors="replace").decode()
