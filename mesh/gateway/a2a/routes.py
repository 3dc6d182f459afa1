"""Puts the SDK's routes behind the gateway's authentication and limits."""

import asyncio
import hashlib
import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Any

from a2a.server.jsonrpc_models import JSONParseError
from a2a.server.request_handlers.response_helpers import build_error_response
from a2a.server.routes import create_jsonrpc_routes, create_rest_routes
from a2a.types import AgentCard
from a2a.utils.constants import A2A_JSON_MEDIA_TYPE, AGENT_CARD_WELL_KNOWN_PATH
from a2a.utils.error_handlers import build_rest_error_payload
from a2a.utils.errors import (
    A2AError,
    ContentTypeNotSupportedError,
    InvalidRequestError,
)
from google.protobuf.json_format import MessageToDict
from sse_starlette import EventSourceResponse
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from mesh.gateway import limits
from mesh.gateway.a2a.artifacts import Artifacts
from mesh.gateway.a2a.card import REST_PATH, RPC_PATH, callers_card, public_card
from mesh.gateway.a2a.exchange import Exchange
from mesh.gateway.a2a.handler import MeshHandler
from mesh.gateway.auth import Authenticated, Caller
from mesh.gateway.problems import JSON, PRIVATE
from mesh.local.errors import Refused
from mesh.local.values.json_values import escape_line_separators

VALUES_LIMIT = 10_000
"""JSON values in one request. It is below the gateway's limit, because protobuf parses slowly."""
NESTING_LIMIT = 30
"""Levels of JSON in one request. Protobuf cannot copy a message that is much deeper."""
CARD_MAX_AGE_S = 60

Endpoint = Callable[[Request], Awaitable[Response]]


def a2a_routes() -> list[Route]:
    """Return the routes of the agent card, of JSON-RPC and of HTTP+JSON."""
    # The SDK logs callers' mistakes with their unescaped text, which may be sensitive too.
    logging.getLogger("a2a").setLevel(logging.CRITICAL)
    handler = MeshHandler()
    routes = [
        *create_jsonrpc_routes(handler, RPC_PATH),
        *create_jsonrpc_routes(handler, f"{RPC_PATH}/"),
        *create_rest_routes(handler, path_prefix=REST_PATH),
    ]
    guarded = [
        Route(route.path, Authenticated(partial(_serve, route.endpoint)), methods=route.methods)
        for route in routes
        if isinstance(route, Route)  # The rest is the SDK's catch-all for tenants.
    ]
    return [Route(AGENT_CARD_WELL_KNOWN_PATH, _card), *guarded]


async def _card(request: Request) -> ASGIApp:
    async def for_caller(caller: Caller) -> Response:
        async with asyncio.timeout(limits.ANSWER_S):
            return _card_response(request, await callers_card(caller))

    if "authorization" in request.headers:
        return Authenticated(for_caller)
    return _card_response(request, public_card(request))


def _card_response(request: Request, card: AgentCard) -> Response:
    tag = f'W/"{hashlib.sha256(card.SerializeToString(deterministic=True)).hexdigest()}"'
    caching = f"private, max-age={CARD_MAX_AGE_S}"
    headers = PRIVATE | {"etag": tag, "cache-control": caching, "vary": "Authorization"}
    if tag in request.headers.get("if-none-match", ""):
        return Response(status_code=HTTPStatus.NOT_MODIFIED, headers=headers)
    return JSONResponse(MessageToDict(card), headers=headers)


async def _serve(endpoint: Endpoint, caller: Caller) -> ASGIApp:
    if caller.request.method == "POST":  # JSON-RPC reads in this way too.
        caller.gateway.reads.charge(caller.token)
    request, body = caller.request, await caller.body()
    exchange = Exchange(caller)

    async def receive() -> Message:
        return {"type": "http.request", "body": body}

    checked = Request({**request.scope, "auth": exchange}, receive)
    refusal = await _refuse_body(exchange, body)
    response = refusal or await _while_wanted(exchange, endpoint(checked))
    if exchange.refusal is not None:
        raise exchange.refusal
    response.headers.update(PRIVATE)
    # Clients of A2A 1.0.0 do not know the media type that later revisions have introduced.
    named = request.headers.get("accept", "") + request.headers.get("content-type", "")
    if response.media_type == A2A_JSON_MEDIA_TYPE and A2A_JSON_MEDIA_TYPE not in named:
        response.headers["content-type"] = JSON
    return _completed(response, exchange.tasks.artifacts)


def _completed(response: Response, artifacts: Artifacts) -> ASGIApp:
    """Return the SDK's response with its artifacts filled in, and each event on one line."""
    if not isinstance(response, EventSourceResponse):
        response.body = artifacts.fill_in(bytes(response.body))
        response.headers["content-length"] = str(len(response.body))
        return response

    async def stream(scope: Scope, receive: Receive, send: Send) -> None:
        async def send_event(message: Message) -> None:
            if event := message.get("body"):
                message["body"] = escape_line_separators(artifacts.fill_in(event))
            await send(message)

        await response(scope, receive, send_event)

    return stream


async def _refuse_body(exchange: Exchange, body: bytes) -> Response | None:
    """Return the error for a body that is not JSON, and raise `Refused` for one beyond a limit."""
    if not body:
        return None
    request = exchange.caller.request
    is_rest = request.scope["path"].startswith(REST_PATH)
    media_type = request.headers.get("content-type", JSON).partition(";")[0].strip().lower()
    if media_type not in (JSON, A2A_JSON_MEDIA_TYPE):
        error = ContentTypeNotSupportedError(f"send the body with `Content-Type: {JSON}`")
        if is_rest:
            return _rest_error(error, HTTPStatus.UNSUPPORTED_MEDIA_TYPE)
        return JSONResponse(build_error_response(None, error))
    try:
        exchange.body = await exchange.caller.decode(body)
    except Refused as refused:
        if refused.kind != "Malformed":
            raise
        if is_rest:
            return _rest_error(InvalidRequestError(refused.message), HTTPStatus.BAD_REQUEST)
        return JSONResponse(build_error_response(None, JSONParseError(message=refused.message)))
    _check_shape(exchange.body)
    return None


def _rest_error(error: A2AError, status: int) -> Response:
    payload = build_rest_error_payload(error)
    payload["error"]["code"] = status
    return JSONResponse(payload, status)


def _check_shape(value: Any) -> None:
    level, count = [value], 0
    for _ in range(NESTING_LIMIT + 1):
        if (count := count + len(level)) > VALUES_LIMIT:
            break
        nested = [
            it.values() if isinstance(it, dict) else it
            for it in level
            if isinstance(it, dict | list)
        ]
        if not (level := [item for items in nested for item in items]):
            return
    raise Refused(
        "TooLarge",
        f"an A2A request can have at most {VALUES_LIMIT} JSON values in {NESTING_LIMIT} levels: "
        f"send larger data as a text part with the media type {JSON}",
    )


async def _while_wanted(exchange: Exchange, answer: Awaitable[Response]) -> Response:
    """Wait for a response, unless the caller leaves or the gateway stops. Its task runs on."""
    answering = asyncio.ensure_future(answer)
    leaving = asyncio.ensure_future(exchange.caller.request.receive())
    both: list[asyncio.Future[Any]] = [answering, leaving]
    try:
        while not answering.done():
            if leaving.done():
                raise ClientDisconnect
            since = exchange.caller.gateway.stopping_since
            if since is not None and time.monotonic() - since > limits.DRAIN_S:
                raise exchange.refusal_for(TimeoutError())
            await asyncio.wait(both, timeout=1, return_when=asyncio.FIRST_COMPLETED)
        return answering.result()
    finally:
        answering.cancel()
        leaving.cancel()
        await asyncio.wait(both)
