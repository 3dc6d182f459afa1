"""Serves an MCP server over streamable HTTP, to holders of its secret or of access tokens."""

import contextlib
import json
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from mcp.server.lowlevel import Server
from mcp.server.streamable_http_manager import DEFAULT_MAX_SESSIONS
from mcp.server.transport_security import TransportSecuritySettings
from starlette.applications import Starlette
from starlette.requests import HTTPConnection
from starlette.responses import JSONResponse, PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from mesh.client.pool import ClientPool
from mesh.http.serving import brings, host_of, is_loopback, serve, token_of
from mesh.integrations.mcp.callers import Callers
from mesh.integrations.mcp.server import MeshServer
from mesh.local.grants import TOKEN_PREFIX
from mesh.local.parsing import texts

PATH = "/mcp"
BODY_LIMIT = 4 * 1024 * 1024
PARSE_ERROR = -32700


async def serve_http(
    server: Server[Any],
    listener: socket.socket,
    token: str,
    serving: Callable[[str], None],
    pool: ClientPool | None = None,
) -> None:
    """Serves an MCP server over HTTP until the process gets SIGINT or SIGTERM.

    Args:
        server: The MCP server.
        listener: The listening socket to accept connections on.
        token: The secret that gives access to `server` itself, or "" if that needs none.
        serving: A function that is called with the URL once the server is ready.
        pool: With this, a `MeshServer` also accepts the access tokens of its mesh.
    """
    app: ASGIApp = application(listener, server)
    app = _guarded(app, token) if token else app
    async with contextlib.AsyncExitStack() as stack:
        if pool is not None:
            assert isinstance(server, MeshServer), "only a mesh has access tokens"
            callers = Callers(server, pool, partial(application, listener))
            stack.push_async_callback(callers.aclose)
            app = _with_callers(app, callers)
        await serve(app, listener, lambda url: serving(url + PATH))


def application(
    listener: socket.socket, server: Server[Any], sessions: int = DEFAULT_MAX_SESSIONS
) -> Starlette:
    """Returns the HTTP application of a server. It checks no token."""
    # Against web pages that reach for this port. Other hosts may know this one by any name.
    names = [name + ports for name in (host_of(listener), "localhost") for ports in ("", ":*")]
    security = TransportSecuritySettings(
        validate_host=is_loopback(listener),
        allowed_hosts=names,
        allowed_origins=[f"http://{name}" for name in names],
    )
    app = server.streamable_http_app(
        streamable_http_path=PATH,
        transport_security=security,
        max_request_body_size=BODY_LIMIT,
        max_sessions=sessions,
    )
    app.add_middleware(_refusing_duplicate_keys)
    return app


def _refusing_duplicate_keys(app: ASGIApp) -> ASGIApp:
    """Refuses a body that has a key twice in one object. The SDK would take the last value."""

    async def checked(scope: Scope, receive: Receive, send: Send) -> None:
        received: list[Message] = []
        body, has_more = bytearray(), scope.get("method") == "POST"
        declared = HTTPConnection(scope).headers.get("content-length", 0) if has_more else 0
        while has_more and max(len(body), int(declared)) <= BODY_LIMIT:
            received.append(await receive())
            body += received[-1].get("body", b"")
            has_more = received[-1].get("more_body", False)

        async def receive_again() -> Message:
            return received.pop(0) if received else await receive()

        if body and not has_more and (fault := _duplicate_in(body)):
            error = {"code": PARSE_ERROR, "message": f"the body is ambiguous: {fault}"}
            refusal = JSONResponse({"jsonrpc": "2.0", "id": None, "error": error}, 400)
            await refusal(scope, receive, send)
        else:
            await app(scope, receive_again, send)

    return checked


def _duplicate_in(body: bytearray) -> str:
    """Names a key that comes twice, or returns "". Other faults are left to the SDK."""
    try:
        json.loads(body, object_pairs_hook=texts.decoder.object_pairs_hook, parse_int=str)
    except (json.JSONDecodeError, UnicodeError, RecursionError):
        return ""
    except ValueError as error:
        return str(error)
    return ""


def _with_callers(app: ASGIApp, callers: Callers) -> ASGIApp:
    async def route(scope: Scope, receive: Receive, send: Send) -> None:
        token = "" if scope["type"] == "lifespan" else token_of(HTTPConnection(scope))
        await (callers if token.startswith(TOKEN_PREFIX) else app)(scope, receive, send)

    return route


def _guarded(app: ASGIApp, token: str) -> ASGIApp:
    refusal = PlainTextResponse(
        "this needs the token of `mesh mcp`, or one from `mesh token create`: "
        "send `Authorization: Bearer TOKEN`\n",
        status_code=401,
        headers={"WWW-Authenticate": "Bearer"},
    )

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        is_let_in = scope["type"] == "lifespan" or brings(HTTPConnection(scope), token)
        await (app if is_let_in else refusal)(scope, receive, send)

    return guarded
