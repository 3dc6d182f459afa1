"""Serves an MCP server over streamable HTTP, protected by a bearer token."""

import socket
from collections.abc import Callable
from typing import Any

from mcp.server import Server
from mcp.server.transport_security import TransportSecuritySettings
from starlette.requests import HTTPConnection
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from mesh.serving import brings, host_of, is_loopback, serve

PATH = "/mcp"
BODY_LIMIT = 4 * 1024 * 1024


async def serve_http(
    server: Server[Any], listener: socket.socket, token: str, serving: Callable[[str], None]
) -> None:
    """Serves an MCP server over HTTP until the process gets SIGINT or SIGTERM.

    Args:
        server: The MCP server.
        listener: The listening socket to accept connections on.
        token: The token that each request must present, or "" to allow all requests.
        serving: A function that is called with the URL once the server is ready.
    """
    # Against web pages that reach for this port. Other hosts may know this one by any name.
    names = [name + ports for name in (host_of(listener), "localhost") for ports in ("", ":*")]
    security = TransportSecuritySettings(
        validate_host=is_loopback(listener),
        allowed_hosts=names,
        allowed_origins=[f"http://{name}" for name in names],
    )
    app = server.streamable_http_app(
        streamable_http_path=PATH, transport_security=security, max_request_body_size=BODY_LIMIT
    )
    await serve(_guarded(app, token) if token else app, listener, lambda url: serving(url + PATH))


def _guarded(app: ASGIApp, token: str) -> ASGIApp:
    refusal = PlainTextResponse(
        "this needs the token of `mesh mcp`: send `Authorization: Bearer TOKEN`\n",
        status_code=401,
        headers={"WWW-Authenticate": "Bearer"},
    )

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        is_let_in = scope["type"] == "lifespan" or brings(HTTPConnection(scope), token)
        await (app if is_let_in else refusal)(scope, receive, send)

    return guarded
