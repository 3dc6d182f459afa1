"""Converts the events of a streamed Agents SDK request to the chunks that its step records.

A delta that only continues the event before it is recorded as its text alone.
"""

from typing import Any

from openai._models import construct_type
from openai.types.responses import ResponseStreamEvent

_ATTACHED = "mesh_attached"
"""The key for the private attributes that the SDK and its client set on a response."""
_ATTRIBUTES = (
    "_request_id", "_agents_sdk_raw_usage", "_agents_sdk_request_completed_without_usage"
)  # fmt: skip


class EventCodec:
    """Either writes or reads the events of one stream, in order."""

    def __init__(self) -> None:
        self._previous: dict[str, Any] = {}

    def dump(self, event: Any) -> Any:
        """Returns the chunk for the next event."""
        data = event.to_dict(mode="json", warnings=False)
        data.pop("obfuscation", None)  # This is random padding.
        if (response := getattr(event, "response", None)) is not None:
            # These repeat the request, which is not recorded and may hold credentials.
            data["response"] |= {"instructions": None, "tools": []}
            data[_ATTACHED] = {
                name: getattr(response, name) for name in _ATTRIBUTES if hasattr(response, name)
            }
        delta = data.get("delta")
        chunk = delta if isinstance(delta, str) and data == self._continued(delta) else data
        self._previous = data
        return chunk

    def load(self, chunk: Any) -> Any:
        """Returns the event for the next chunk, as leniently as OpenAI's client reads it."""
        data = self._previous = self._continued(chunk) if isinstance(chunk, str) else chunk
        attached = data.pop(_ATTACHED, {})
        event: Any = construct_type(type_=ResponseStreamEvent, value=data)
        for name in _ATTRIBUTES:
            if name in attached:
                object.__setattr__(event.response, name, attached[name])
        return event

    def _continued(self, delta: str) -> dict[str, Any]:
        number = (self._previous.get("sequence_number") or 0) + 1
        return {**self._previous, "delta": delta, "sequence_number": number}
