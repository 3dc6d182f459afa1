"""A task's stream as server-sent events.

An event's id is a position in the stream, which depends only on the parts before it. So a reader
can resume at any gateway. All data is one line of JSON, so no part can forge an event.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Annotated, Any

from msgspec import UNSET, Meta, UnsetType
from sse_starlette import EventSourceResponse
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp

from mesh.gateway import limits
from mesh.gateway.auth import TOKEN_PARAMETER, Authenticated, Caller
from mesh.gateway.operations import LAST_EVENT, Fields, Operation, checking_arguments
from mesh.gateway.problems import PRIVATE, WORTH_A_RETRY, as_refusal, problem_of
from mesh.gateway.routes.tasks import TASK, follow, look_up
from mesh.gateway.shapes import task_error
from mesh.local.errors import MeshError, Refused, TaskFailed
from mesh.local.requests.resumed_streams import Rewind, parse_start
from mesh.local.values.json_values import escape_line_separators, json_bytes

EVENT_STREAM = "text/event-stream"
END = "end"
"""The id of the last event. An ``EventSource`` that comes back with it is told to stop."""
RECONNECT = b"retry: 1000\n\n"
EVENTS_PER_TURN = 64
"""After so many events, a stream lets other requests run."""


class StreamQuery(Fields):
    """What a browser's ``EventSource`` cannot send as headers."""

    start: Annotated[str, Meta(description="The id of the last event that you have.")] = "0"
    access_token: Annotated[str, Meta(description="The token.")] | UnsetType = UNSET


def _event(name: str, data: Any, position: str = "") -> bytes:
    text = escape_line_separators(json_bytes(data))
    head = f"id: {position}\n" if position else ""
    return f"{head}event: {name}\ndata: ".encode() + text + b"\n\n"


async def _events(caller: Caller, task: str, start: str) -> AsyncIterator[bytes]:
    yield RECONNECT
    end: dict[str, Any] = {"task": task, "state": "done", "error": None}
    try:
        handle = follow(caller, task)
        async for event in handle.stream(start):
            caller.client.check()  # A slow reader may be far behind what has been fetched.
            if isinstance(event, Rewind):
                yield _event("rewind", {"number": event.number}, event.position)
            else:
                yield _event("part", {"number": event.number, "part": event.value}, event.position)
            if not event.number % EVENTS_PER_TURN:
                await asyncio.sleep(0)
        if (await handle.outcome()).incomplete:
            end["incomplete"] = True
    except TaskFailed as failed:
        end |= {"state": failed.state, "error": task_error(failed.kind, failed.message)}
    except MeshError as error:
        yield _event("problem", problem_of(as_refusal(error, may_have_acted=False)))
        return
    yield _event("end", end, END)


async def stream_task(caller: Caller, task: str, query: StreamQuery) -> Response:
    """Streams what a task yields, as server-sent events.

    - `part` has a `part` and its `number`, counted from 0. A skill that is not a generator streams
      its result, item by item if that is a list.
    - `rewind` says to keep only the first `number` parts, because a retry has replaced the others.
    - `end` has the `task`, its `state` and its `error`, and `"incomplete": true` if parts of the
      result are missing. Resuming after this event is answered with 204, which stops an
      `EventSource`.
    - `problem` has an error. The stream closes, for example because the token was revoked.
      Reconnect if its status is 429 or 503.

    Without an `end`, reconnect with Last-Event-ID. A comment is sent every 15 seconds to keep it
    open. A request with `access_token` gets a 429 or 503 as a `problem` event under the status 200,
    so that browsers retry.
    """
    caller.count_stream()
    await look_up(caller, task)
    start = caller.request.headers.get(LAST_EVENT) or query.start
    if start == END:
        return Response(status_code=204, headers=PRIVATE)
    with checking_arguments():
        parse_start(start)
    events = _events(caller, task, start)
    return EventSourceResponse(events, headers=PRIVATE, ping=limits.PING_S, sep="\n")


class _ForEventSource(Authenticated):
    """An endpoint that a browser's ``EventSource`` can use."""

    may_be_in_url = True

    def refuse(self, request: Request, refused: Refused) -> ASGIApp:
        """Reports a temporary problem as an event, because any other status stops the browser."""
        problem = problem_of(refused)
        if TOKEN_PARAMETER in request.query_params and problem["status"] in WORTH_A_RETRY:
            return Response(RECONNECT + _event("problem", problem), 200, PRIVATE, EVENT_STREAM)
        return super().refuse(request, refused)


OPERATIONS = (
    Operation(
        "GET",
        f"{TASK}/stream",
        stream_task,
        {200: EVENT_STREAM, 204: None},
        query=StreamQuery,
        headers=(LAST_EVENT,),
        endpoint=_ForEventSource,
    ),
)
