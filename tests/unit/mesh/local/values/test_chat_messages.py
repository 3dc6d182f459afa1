"""The messages of each provider and framework read as the same conversation."""

import json

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from mesh.local.values.chat_messages import messages_of

ARGUMENTS = {"city": "Oslo"}
SPELT = json.dumps(ARGUMENTS)
USER = {"role": "user", "content": "Cold?"}
BLOCKS = [
    {"type": "text", "text": "Wait."},
    {"type": "tool_use", "id": "c", "name": "look", "input": ARGUMENTS},
]
READ = [
    {"role": "user", "parts": [{"type": "text", "content": "Cold?"}]},
    {"role": "assistant", "parts": [
        {"type": "text", "content": "Wait."},
        {"type": "tool_call", "id": "c", "name": "look", "arguments": ARGUMENTS},
    ]},
    {"role": "tool", "parts": [{"type": "tool_call_response", "id": "c", "response": "-3"}]},
]  # fmt: skip
FORMS = {
    "own": READ,
    "chat": [
        USER,
        {"role": "assistant", "content": "Wait.",
         "tool_calls": [{"id": "c", "function": {"name": "look", "arguments": SPELT}}]},
        {"role": "tool", "tool_call_id": "c", "content": "-3"},
    ],
    "responses": [
        USER,
        {"type": "reasoning", "summary": []},
        {"role": "assistant", "content": [{"type": "output_text", "text": "Wait."}]},
        {"type": "function_call", "id": "f", "call_id": "c", "name": "look", "arguments": SPELT},
        {"type": "function_call_output", "call_id": "c", "output": "-3"},
    ],
    "anthropic": [
        USER,
        {"role": "assistant", "content": BLOCKS},
        {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "c", "content": "-3"}]},
    ],
    "langchain": [
        {"type": "human", "data": {"content": "Cold?"}},
        {"type": "ai", "content": BLOCKS,
         "tool_calls": [{"id": "c", "name": "look", "args": ARGUMENTS}]},
        {"type": "tool", "id": "m", "tool_call_id": "c", "content": "-3"},
    ],
    "pydantic-ai": [
        {"kind": "request", "parts": [{"part_kind": "user-prompt", "content": "Cold?"}]},
        {"kind": "response", "parts": [
            {"part_kind": "text", "content": "Wait."},
            {"part_kind": "tool-call", "tool_call_id": "c", "tool_name": "look", "args": SPELT},
        ]},
        {"kind": "request",
         "parts": [{"part_kind": "tool-return", "tool_call_id": "c", "content": "-3"}]},
    ],
}  # fmt: skip
KEYS = st.sampled_from(["role", "type", "parts", "content", "tool_calls", "function", "args"])
WORDS = st.sampled_from(["tool", "ai", "reasoning", "user-prompt", "tool_use", "{", "\ud800"])
ODD = st.recursive(
    WORDS | st.none() | st.floats() | st.just(2**70) | st.binary(max_size=2),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner),
    max_leaves=12,
)


@pytest.mark.parametrize("form", FORMS)
def test_each_form_is_read(form):
    assert messages_of(FORMS[form]) == READ


def test_only_the_kind_of_an_image_is_kept():
    image = {"type": "image_url", "image_url": {"url": "data:image/png;base64,AAAA"}}
    (message,) = messages_of({"role": "user", "content": [image]})
    assert message["parts"] == [{"type": "omitted", "content": "image_url"}]


def test_other_values_hold_no_messages():
    assert messages_of([1, "text", {"type": "order", "content": "tea"}]) == []


@given(ODD)
@example({"role": "\ud800", "content": "hi"})
def test_whatever_is_read_can_be_sent(value):
    read = messages_of([value, {"type": "ai", "content": value, "tool_calls": [{"args": value}]}])
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(read)) == json.loads(json.dumps(read))
