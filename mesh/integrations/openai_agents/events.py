"""Converts the events of a streamed Agents SDK request to the chunks that its step records.

A delta that only continues the event before it is recorded as its text alone.
"""

from typing import Any

from openai import BaseModel
from openai.types.responses import ResponseStreamEvent

from mesh.integrations.openai_agents import patches

_ATTACHED = "mesh_attached"
"""The key for the private attributes that the SDK and its client set on a response."""


class _Envelope(BaseModel):
    event: ResponseStreamEvent


class EventCodec:
    """Either writes or reads the events of one stream, in order."""

    def __init__(self) -> None:
        self._previous: dict[str, Any] = {}

    def dump(self, event: Any) -> Any:
        """Returns the chunk for the next event."""
        data = event.to_dict(mode="json", warnings=False)
        data.pop("obfuscation", None)  # This is random padding.
        if getattr(event, "response", None) is not None:
            # These repeat the request, which is not recorded and may hold credentials.
            data["response"] |= {"instructions": None, "tools": []}
            data[_ATTACHED] = patches.marks_of(event)
        delta = data.get("delta")
        chunk = delta if isinstance(delta, str) and data == self._continued(delta) else data
        self._previous = data
        return chunk

    def load(self, chunk: Any) -> Any:
        """Returns the event for the next chunk, as leniently as OpenAI's client reads it."""
        data = self._previous = self._continued(chunk) if isinstance(chunk, str) else chunk
        attached = data.pop(_ATTACHED, {})
        event = _Envelope.construct(event=data).event
        patches.restore_marks(event, attached)
        return event

    def _continued(self, delta: str) -> dict[str, Any]:
        number = (self._previous.get("sequence_number") or 0) + 1
        return {**self._previous, "delta": delta, "sequence_number": number}
