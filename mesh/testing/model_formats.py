"""Reads requests and writes answers for a scripted model, as OpenAI, Anthropic and Gemini do."""

import json
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

Json = dict[str, Any]
CHARACTERS_PER_TOKEN = 4
LIMITS = ("max_completion_tokens", "max_tokens", "max_output_tokens", "maxOutputTokens")
PIECE = 8
"""The characters in each event of a stream."""


@dataclass(frozen=True)
class ToolCall:
    """The answer of a `ScriptedModel` that calls the tool `name` with these `arguments`."""

    name: str
    arguments: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class ModelRequest:
    """A request to a `ScriptedModel`.

    Attributes:
        model: The name of the model.
        prompt: The text of the user's last message.
        results: What tools have returned since that message, as text.
        tools: The names of the tools that the model may call.
        body: The whole request, as the client sent it.
    """

    model: str
    prompt: str
    results: list[str]
    tools: list[str]
    body: dict[str, Any] = field(repr=False)


def read_request(model: str, body: Json) -> ModelRequest:
    """Reads a request in any of the APIs."""
    given = body.get("messages") or body.get("input") or body.get("contents") or []
    prompt, results = "", list[str]()
    for item in [{"role": "user", "content": given}] if isinstance(given, str) else given:
        if item.get("role") == "user":
            content = item.get("content") or item.get("parts") or ""
            if returned := _results(content):
                results += returned
            else:
                prompt, results = _text(content), []
        elif item.get("role") == "tool" or item.get("type") == "function_call_output":
            results.append(_text(item.get("content") or item.get("output") or ""))
    tools = [
        each.get("name", "")
        for tool in body.get("tools") or ()
        for each in tool.get("functionDeclarations") or [tool.get("function", tool)]
    ]
    return ModelRequest(model, prompt, results, tools, body)


def _results(content: Any) -> list[str]:
    """Anthropic and Gemini get the results of tools in a message of the user."""
    found = []
    for part in () if isinstance(content, str) else content:
        if part.get("type") == "tool_result":
            found.append(_text(part.get("content") or ""))
        elif "functionResponse" in part:
            value = part["functionResponse"].get("response") or {}
            value = next(iter(value.values())) if len(value) == 1 else value
            found.append(value if isinstance(value, str) else json.dumps(value))
    return found


def _text(content: Any) -> str:
    return content if isinstance(content, str) else "".join(p.get("text", "") for p in content)


def write_answer(
    api: str,
    request: ModelRequest,
    number: int,
    text: str,
    calls: Sequence[ToolCall],
    *,
    is_streamed: bool,
) -> bytes:
    """Returns the body of the HTTP response, with what fits the request's limit of tokens."""
    functions = {
        f"call_{number}_{index}": {"name": call.name, "arguments": json.dumps(dict(call.arguments))}
        for index, call in enumerate(calls)
    }
    read, written = _tokens(json.dumps(request.body)), _tokens(text, *functions.values())
    most = _most_tokens(request.body) or written
    whole, stream, mark_as_cut = _APIS[api]
    if written <= most:
        answer = whole(number, text, functions, read, written)
    else:
        while functions and _tokens(*functions.values()) > most:
            functions.popitem()
        answer = whole(number, text[: most * CHARACTERS_PER_TOKEN], functions, read, most)
        mark_as_cut(answer)
    answer["modelVersion" if api == "gemini" else "model"] = request.model
    return ("".join(stream(answer)) if is_streamed else json.dumps(answer)).encode()


def _tokens(*parts: object) -> int:
    return max(1, math.ceil(sum(len(str(each)) for each in parts) / CHARACTERS_PER_TOKEN))


def _most_tokens(body: Json) -> int | None:
    given = body | (body.get("generationConfig") or {})
    return next((given[name] for name in LIMITS if given.get(name)), None)


def _pieces(text: str) -> list[str]:
    return [text[at : at + PIECE] for at in range(0, len(text), PIECE)]


def _completion(number: int, text: str, functions: Json, read: int, written: int) -> Json:
    calls = [{"id": id, "type": "function", "function": each} for id, each in functions.items()]
    said: Json = {"content": None, "tool_calls": calls} if calls else {"content": text}
    choice = {"index": 0, "finish_reason": "tool_calls" if calls else "stop"}
    usage = {"prompt_tokens": read, "completion_tokens": written, "total_tokens": read + written}
    return {
        "id": f"chatcmpl-{number}", "object": "chat.completion", "created": 1, "usage": usage,
        "choices": [{**choice, "message": {"role": "assistant", **said}}],
    }  # fmt: skip


def _chunks(answer: Json) -> Iterator[str]:
    def chunk(delta: Json, finish: str | None = None, usage: Json | None = None) -> str:
        choices = [{"index": 0, "delta": delta, "finish_reason": finish}]
        own = {"object": "chat.completion.chunk", "choices": choices, "usage": usage}
        return f"data: {json.dumps(answer | own)}\n\n"

    [choice] = answer["choices"]
    yield chunk({"role": "assistant"})
    for piece in _pieces(choice["message"]["content"] or ""):
        yield chunk({"content": piece})
    for index, call in enumerate(choice["message"].get("tool_calls", ())):
        yield chunk({"tool_calls": [{"index": index, **call}]})
    yield chunk({}, choice["finish_reason"], answer["usage"])
    yield "data: [DONE]\n\n"


def _response(number: int, text: str, functions: Json, read: int, written: int) -> Json:
    content = [{"type": "output_text", "text": text, "annotations": []}]
    items: list[Json] = [
        {"type": "function_call", "id": f"fc_{id}", "call_id": id, **each}
        for id, each in functions.items()
    ] or [{"type": "message", "id": f"msg_{number}", "role": "assistant", "content": content}]
    usage = {
        "input_tokens": read, "output_tokens": written, "total_tokens": read + written,
        "input_tokens_details": {"cached_tokens": 0, "cache_write_tokens": 0},
        "output_tokens_details": {"reasoning_tokens": 0},
    }  # fmt: skip
    return {
        "id": f"resp_{number}", "object": "response", "created_at": 1, "status": "completed",
        "output": [item | {"status": "completed"} for item in items], "usage": usage,
        "tools": [], "tool_choice": "auto", "parallel_tool_calls": True,
    }  # fmt: skip


def _events(answer: Json) -> Iterator[str]:
    begun: Json = answer | {"status": "in_progress", "output": [], "usage": None}
    events: list[tuple[str, Json]] = [("created", {"response": begun})]
    for index, item in enumerate(answer["output"]):
        at = {"output_index": index, "item_id": item["id"]}
        if item["type"] == "message":
            [part], at = item["content"], at | {"content_index": 0, "logprobs": []}
            events += [
                ("output_item.added", at | {"item": item | {"content": []}}),
                ("content_part.added", at | {"part": part | {"text": ""}}),
                *(("output_text.delta", at | {"delta": each}) for each in _pieces(part["text"])),
                ("output_text.done", at | {"text": part["text"]}),
                ("content_part.done", at | {"part": part}),
            ]
        else:
            events += [
                ("output_item.added", at | {"item": item | {"arguments": ""}}),
                ("function_call_arguments.delta", at | {"delta": item["arguments"]}),
            ]
        events.append(("output_item.done", at | {"item": item}))
    for number, (kind, fields) in enumerate([*events, (answer["status"], {"response": answer})]):
        data = json.dumps({"type": f"response.{kind}", "sequence_number": number, **fields})
        yield f"event: response.{kind}\ndata: {data}\n\n"


def _message(number: int, text: str, functions: Json, read: int, written: int) -> Json:
    blocks = [
        {"type": "tool_use", "id": id, "name": each["name"], "input": json.loads(each["arguments"])}
        for id, each in functions.items()
    ]
    return {
        "id": f"msg_{number}", "type": "message", "role": "assistant",
        "content": blocks or [{"type": "text", "text": text}],
        "stop_reason": "tool_use" if blocks else "end_turn", "stop_sequence": None,
        "usage": {"input_tokens": read, "output_tokens": written},
    }  # fmt: skip


def _message_events(answer: Json) -> Iterator[str]:
    def event(kind: str, **fields: Any) -> str:
        return f"event: {kind}\ndata: {json.dumps({'type': kind, **fields})}\n\n"

    begun = {"content": [], "stop_reason": None, "usage": answer["usage"] | {"output_tokens": 0}}
    yield event("message_start", message=answer | begun)
    for index, block in enumerate(answer["content"]):
        if block["type"] == "text":
            empty = block | {"text": ""}
            deltas = [{"type": "text_delta", "text": each} for each in _pieces(block["text"])]
        else:
            empty = block | {"input": {}}
            deltas = [{"type": "input_json_delta", "partial_json": json.dumps(block["input"])}]
        yield event("content_block_start", index=index, content_block=empty)
        yield from (event("content_block_delta", index=index, delta=each) for each in deltas)
        yield event("content_block_stop", index=index)
    stop = {"stop_reason": answer["stop_reason"], "stop_sequence": None}
    yield event("message_delta", delta=stop, usage=answer["usage"])
    yield event("message_stop")


def _content(number: int, text: str, functions: Json, read: int, written: int) -> Json:
    parts: list[Json] = [
        {"functionCall": {"id": id, "name": each["name"], "args": json.loads(each["arguments"])}}
        for id, each in functions.items()
    ]
    content = {"role": "model", "parts": parts or [{"text": text}]}
    usage = {"promptTokenCount": read, "candidatesTokenCount": written}
    return {
        "responseId": f"content-{number}",
        "candidates": [{"index": 0, "content": content, "finishReason": "STOP"}],
        "usageMetadata": usage | {"totalTokenCount": read + written},
    }


def _content_chunks(answer: Json) -> Iterator[str]:
    [candidate] = answer["candidates"]
    parts = candidate["content"]["parts"]
    *first, last = [[{"text": each}] for each in _pieces(parts[0].get("text", ""))] or [parts]
    for each in first:
        begun = {"candidates": [{"index": 0, "content": {"role": "model", "parts": each}}]}
        yield f"data: {json.dumps(answer | begun | {'usageMetadata': None})}\n\n"
    ended = {"candidates": [candidate | {"content": {"role": "model", "parts": last}}]}
    yield f"data: {json.dumps(answer | ended)}\n\n"


def _cut_completion(answer: Json) -> None:
    answer["choices"][0]["finish_reason"] = "length"


def _cut_response(answer: Json) -> None:
    answer.update(status="incomplete", incomplete_details={"reason": "max_output_tokens"})
    answer["output"][-1]["status"] = "incomplete"


def _cut_message(answer: Json) -> None:
    answer["stop_reason"] = "max_tokens"


def _cut_content(answer: Json) -> None:
    answer["candidates"][0]["finishReason"] = "MAX_TOKENS"


_APIS = {
    "chat": (_completion, _chunks, _cut_completion),
    "responses": (_response, _events, _cut_response),
    "anthropic": (_message, _message_events, _cut_message),
    "gemini": (_content, _content_chunks, _cut_content),
}
"""For each API, what writes a whole answer, turns that into a stream, and marks it as cut."""
