"""Collects one answer from a chat completion or its chunks, in the forms that servers send."""

from typing import Any

import msgspec

from mesh.models.billing import Billing
from mesh.models.failures import Failure, excerpt, reported_failure

END_OF_STREAM = object()
"""Stands for the ``[DONE]`` event, which tells a finished stream from a dropped connection."""
WHOLE = frozenset({
    "stop", "stop_sequence", "end", "end_turn", "eos", "eos_token", "complete", "completed",
    "finished", "normal", "tool_calls", "function_call",
})  # fmt: skip
"""The finish reasons of an answer that the model ended itself. No other answer counts as whole."""
AT_LIMIT = ("continuation", "length", "max_output_tokens", "max_tokens")
"""What providers call the end of an answer that reached the limit on its length."""
OUT_OF_CONTEXT = ("model_context_window_exceeded", "model_length")
FILTERED = (
    "blocklist", "content_filter", "content_filtered", "escalation", "image_prohibited_content",
    "image_recitation", "image_safety", "language", "model_armor", "prohibited_content",
    "recitation", "refusal", "safety", "sensitive", "spii",
)  # fmt: skip
ABORTED = (
    "abort", "aborted", "error", "image_other", "insufficient_system_resource",
    "malformed_function_call", "malformed_response", "network_error", "other",
    "too_many_tool_calls", "unexpected_tool_call",
)  # fmt: skip
_SYNONYMS = {
    **dict.fromkeys(AT_LIMIT, "length"),
    **dict.fromkeys(OUT_OF_CONTEXT, "model_length"),
    **dict.fromkeys(FILTERED, "content_filter"),
    "null": "",
}


class _Part(msgspec.Struct):
    type: str = "text"
    text: Any = None


class _Message(msgspec.Struct, frozen=True):
    content: str | list[_Part | str] | None = None
    refusal: str | None = None


class _Choice(msgspec.Struct):
    message: _Message | None = None
    delta: _Message | None = None
    finish_reason: str | None = None
    error: Any = None


class _Chunk(msgspec.Struct):
    object: Any = None
    choices: list[_Choice] | None = None
    usage: dict[str, Any] | None = None
    error: Any = None


class Answer:
    """The part of a model's answer that has arrived so far, during one try of a request.

    Attributes:
        parts: The pieces of text so far, without those that are marked as the model's reasoning.
        characters: The total length of that text.
        finish: The finish reason, or "" if the answer has not ended.
        has_begun: Whether the model has produced anything, even reasoning, so the try has a cost.
        has_declined: Whether the text is the model's refusal to answer.
        billing: What it has shown of its cost.
    """

    def __init__(self) -> None:
        self.parts: list[str] = []
        self.characters = 0
        self.finish = ""
        self.has_begun = self.has_declined = False
        self.billing = Billing()

    def take(self, data: object) -> str:
        """Adds a completion, a chunk or `END_OF_STREAM`, and returns the new text.

        Raises:
            Failure: the data is an error, or is not a chat completion.
        """
        if data is END_OF_STREAM:
            self.finish = self.finish or ("stop" if self.has_begun else "")
            self.billing.has_ended = True
            return ""
        try:
            chunk = msgspec.convert(data, _Chunk)
        except (msgspec.ValidationError, UnicodeError):
            chunk = _Chunk()
        choice = chunk.choices[0] if chunk.choices else _Choice()
        if error := chunk.error or choice.error or (chunk.object == "error" and data):
            raise reported_failure("the endpoint sent no chat completion and", error)
        if (chunk.choices, chunk.usage) == (None, None) and chunk.object != "chat.completion.chunk":
            raise Failure(f"the response is not a chat completion: {excerpt(data)}")

        self.billing.take(data)
        self.has_begun |= bool(chunk.choices)
        reason = (choice.finish_reason or "").lower()
        is_completion = choice.message is not None and choice.delta is None
        self.finish = _SYNONYMS.get(reason, reason) or ("stop" if is_completion else self.finish)
        self.billing.has_ended = bool(self.finish)
        said = choice.delta or choice.message or _Message()
        self.has_declined |= bool(said.refusal)
        content = _text_of(said.content)
        if text := said.refusal or content:
            self.parts.append(text)
            self.characters += len(text)
        return content


def _text_of(content: str | list[_Part | str] | None) -> str:
    if isinstance(content, list):
        parts = (_Part(text=each) if isinstance(each, str) else each for each in content)
        content = "".join(
            part.text
            for part in parts
            if part.type in ("text", "output_text") and isinstance(part.text, str)
        )
    # JSON can spell half of a surrogate pair, which could not be stored or sent on.
    return (content or "").encode(errors="replace").decode()
