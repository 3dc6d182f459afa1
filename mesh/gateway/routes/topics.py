"""Publishes events."""

from typing import Annotated, Any

from msgspec import Meta
from starlette.responses import Response

from mesh.gateway import shapes
from mesh.gateway.auth import Caller
from mesh.gateway.operations import (
    KEY,
    TRACE,
    Fields,
    Operation,
    checking_arguments,
    client_with_headers,
)
from mesh.gateway.problems import json_response


class EventQuery(Fields):
    """What an event has besides its data."""

    key: Annotated[str, Meta(description="Events with the same key are handled in order.")] = ""


async def publish_event(
    caller: Caller, topic: str, query: EventQuery, body: dict[str, Any]
) -> Response:
    """Appends an event to a topic. The body is its data, and the Idempotency-Key its id."""
    with checking_arguments():
        receipt = await client_with_headers(caller).publish(topic, body, key=query.key)
    return json_response(receipt)


OPERATIONS = (
    Operation(
        "POST",
        "/v1/topics/{topic:path}",
        publish_event,
        {200: shapes.EventReceipt},
        query=EventQuery,
        body=dict[str, Any],
        headers=(KEY, TRACE),
    ),
)
