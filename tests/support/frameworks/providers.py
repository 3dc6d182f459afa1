"""The answer "You may not." in each provider's API, whole or spoilt in one way.

Each API is a function that returns the body of a plain answer, and the events of a streamed one.
"""

import json

from tests.support.frameworks.scripted_model import Reply

WORDS = ("You", " may", " not.")
WHOLE = "".join(WORDS)


def chat(end, words):
    head = {"id": "c", "created": 1, "model": "m"}

    def chunk(reason=None, **delta):
        choice = {"index": 0, "delta": delta, "finish_reason": reason}
        return {**head, "object": "chat.completion.chunk", "choices": [choice]}

    events = [chunk(role="assistant", content=word) for word in words]
    if kind := {"busy": "server_error", "invalid": "invalid_request_error"}.get(end):
        error = {"error": {"type": kind, "message": end}}
        return error, [*events, error]
    reason = {"long": "length", "filtered": "content_filter"}.get(end, "stop")
    message = {"role": "assistant", "content": "".join(words)}
    choice = {"index": 0, "message": message, "finish_reason": reason}
    return {**head, "object": "chat.completion", "choices": [choice]}, [*events, chunk(reason)]


def responses(end, words):
    part = {"type": "output_text", "text": "".join(words), "annotations": []}
    item = {"type": "message", "id": "m", "role": "assistant", "status": "completed"}
    head = {"id": "r", "object": "response", "created_at": 1, "model": "m"}
    body = {**head, "status": "completed", "output": [{**item, "content": [part]}]}
    if code := {"busy": "server_error", "invalid": "invalid_prompt"}.get(end):
        body |= {"status": "failed", "error": {"code": code, "message": end}}
    if reason := {"long": "max_output_tokens", "filtered": "content_filter"}.get(end):
        body |= {"status": "incomplete", "incomplete_details": {"reason": reason}}
    where = {"item_id": "m", "output_index": 0, "content_index": 0}
    events = [
        {"type": "response.created", "response": {**head, "status": "in_progress", "output": []}},
        *({"type": "response.output_text.delta", **where, "delta": word} for word in words),
        {"type": f"response.{body['status']}", "response": body},
    ]
    return body, [{**each, "sequence_number": at} for at, each in enumerate(events)]


def anthropic(end, words):
    usage = {"input_tokens": 5, "output_tokens": 3}
    head = {"id": "m", "type": "message", "role": "assistant", "model": "m", "usage": usage}
    deltas = ({"type": "text_delta", "text": word} for word in words)
    events = [
        {"type": "message_start", "message": {**head, "content": []}},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        *({"type": "content_block_delta", "index": 0, "delta": each} for each in deltas),
        {"type": "content_block_stop", "index": 0},
    ]
    if kind := {"busy": "overloaded_error", "invalid": "invalid_request_error"}.get(end):
        error = {"type": "error", "error": {"type": kind, "message": end}}
        return error, [*events, error]
    stop = {"stop_reason": {"long": "max_tokens", "filtered": "refusal"}.get(end, "end_turn")}
    body = {**head, "content": [{"type": "text", "text": "".join(words)}], **stop}
    return body, [*events, {"type": "message_delta", "delta": stop, "usage": usage}]


def gemini(end, words):
    def chunk(text, **more):
        content = {"role": "model", "parts": [{"text": text}]}
        usage = {"promptTokenCount": 5, "candidatesTokenCount": 3, "totalTokenCount": 8}
        return {"candidates": [{"content": content, **more}], "usageMetadata": usage}

    events = [*map(chunk, words)]
    if code := {"busy": 503, "invalid": 400}.get(end):
        error = {"error": {"code": code, "message": end}}
        return error, [*events, error]
    reason = {"long": "MAX_TOKENS", "filtered": "PROHIBITED_CONTENT"}.get(end, "STOP")
    return chunk("".join(words), finishReason=reason), [*events, chunk("", finishReason=reason)]


APIS = {each.__name__: each for each in (chat, responses, anthropic, gemini)}


def reply(api, end, *, is_streamed):
    """`end` is whole, closed, busy, invalid, long, filtered, or an HTTP status."""
    if isinstance(end, int):
        return Reply(status=end, raw={"error": {"code": end, "message": "not now"}})
    body, events = APIS[api](end, WORDS if end == "whole" else WORDS[:2])
    if not is_streamed and api == "gemini" and "error" in body:
        return Reply(status=body["error"]["code"], raw=body)
    if not is_streamed:
        return Reply(raw=json.dumps(body).encode()[:-9] if end == "closed" else body)
    return Reply(raw=[*map(framed, events[:-1] if end == "closed" else events)])


def framed(event):
    name = f"event: {event['type']}\n" if "type" in event else ""
    return f"{name}data: {json.dumps(event)}"
