"""Validates and encodes the events that clients and handlers publish."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from mesh.definitions.quantities import size_text
from mesh.definitions.topic_format import (
    BATCH_BYTES,
    BATCH_EVENTS,
    EVENT_BYTES,
    LABEL_LIMIT,
    NAME_PATTERN,
)
from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.options import typed

PASSING = ("Unavailable", "OutcomeUnknown", "Busy")
"""The refusals after which a publisher tries again with the same ids."""


def checked_name(what: str, name: str) -> str:
    """Validates the name of a topic or a subscription, and returns it.

    Raises:
        TypeError, ValueError: The name is not valid.
    """
    if not re.match(NAME_PATTERN, typed(what, name, str)):
        raise ValueError(
            f"{name[:140]!r} is not a valid name for a {what}: use 1 to 128 letters, digits and "
            "'_', and after the first character also '.', '-', ':' and '/'"
        )
    return name


def event_of(data: Mapping[str, Any] | None, key: str | int, id: str | int) -> dict[str, Any]:
    """Returns an event as the verb ``publish`` takes it, with its data encoded.

    Raises:
        TypeError, ValueError: An argument is not valid.
        Refused: TooLarge, or InvalidInput.
    """
    if data is not None and not isinstance(data, Mapping):
        raise TypeError(
            f"the data of an event must be a dict, not {type(data).__name__}: its fields become "
            "the inputs of the subscribers"
        )
    encoded = encode_inputs(data or {})
    if len(encoded) > EVENT_BYTES:
        raise Refused(
            "TooLarge",
            f"an event of {size_text(len(encoded), EVENT_BYTES)} is over the limit of "
            f"{size_text(EVENT_BYTES)}: store it as a blob, and publish the reference",
        )
    return {"id": _label("id", id), "key": _label("key", key), "data": encoded}


def _label(what: str, given: str | int) -> str:
    text = str(given) if type(given) is int else typed(what, given, str)
    if len(text) > LABEL_LIMIT:
        raise ValueError(f"the {what} of an event can have at most {LABEL_LIMIT} characters")
    return text


def batches_of(events: Sequence[dict[str, Any]]) -> Iterator[Sequence[dict[str, Any]]]:
    """Splits events into batches that each fit into one request."""
    first = size = 0
    for index, event in enumerate(events):
        if index - first == BATCH_EVENTS or size + len(event["data"]) > BATCH_BYTES:
            yield events[first:index]
            first, size = index, 0
        size += len(event["data"])
    if events:
        yield events[first:]


def receipts_of(
    topic: str, events: Sequence[dict[str, Any]], answer: dict[str, Any]
) -> list[dict[str, Any]]:
    """Returns the topic, id and offset of each event that a request has published."""
    pairs = zip(events, answer["offsets"], strict=True)
    return [{"topic": topic, "id": event["id"], "offset": offset} for event, offset in pairs]
