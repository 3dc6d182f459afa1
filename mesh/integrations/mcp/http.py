"""An MCP server over streamable HTTP, behind a token."""

import hmac
import ipaddress
import socket
from collections.abc import Callable
from typing import Any

import uvicorn
from mcp.server import Server
from mcp.server.transport_security import TransportSecuritySettings
from starlette.requests import HTTPConnection
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

PATH = "/mcp"
BODY_LIMIT = 4 * 1024 * 1024
CONNECTIONS_LIMIT = 512
SHUTDOWN_S = 2
"""How long calls may go on once the server is told to end."""


def listen(host: str, port: int) -> socket.socket:
    """A socket that listens there.

    Raises:
        OSError: the address is not this machine's, or is taken.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, port), family=family)
    # Connections inherit it. Without it an answer's body waits for the ack of its headers.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def is_loopback(listener: socket.socket) -> bool:
    """Whether only this machine reaches it."""
    return ipaddress.ip_address(listener.getsockname()[0]).is_loopback


async def serve_http(
    server: Server[Any], listener: socket.socket, token: str, serving: Callable[[str], None]
) -> None:
    """Serves until SIGINT or SIGTERM.

    Args:
        server: what is served.
        listener: where.
        token: what each request must bring; "" lets everybody in.
        serving: is told the URL, once requests are answered.
    """
    address, port = listener.getsockname()[:2]
    host = f"[{address}]" if ":" in address else address
    if ipaddress.ip_address(address).is_unspecified:
        host = socket.gethostname()
    # Against web pages that reach for this port. Other hosts may know this one by any name.
    names = [name + ports for name in (host, "localhost") for ports in ("", ":*")]
    security = TransportSecuritySettings(
        validate_host=is_loopback(listener),
        allowed_hosts=names,
        allowed_origins=[f"http://{name}" for name in names],
    )
    app = server.streamable_http_app(
        streamable_http_path=PATH, transport_security=security, max_request_body_size=BODY_LIMIT
    )
    config = uvicorn.Config(
        _guarded(app, token) if token else app,
        log_config=None,
        access_log=False,
        ws="none",
        limit_concurrency=CONNECTIONS_LIMIT,
        timeout_graceful_shutdown=SHUTDOWN_S,
    )

    class Announcing(uvicorn.Server):
        async def startup(self, sockets: list[socket.socket] | None = None) -> None:
            await super().startup(sockets)
            serving(f"http://{host}:{port}{PATH}")

    await Announcing(config).serve([listener])


def _guarded(app: ASGIApp, token: str) -> ASGIApp:
    refusal = PlainTextResponse(
        "this needs the token of `mesh mcp`: send `Authorization: Bearer TOKEN`\n",
        status_code=401,
        headers={"WWW-Authenticate": "Bearer"},
    )

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        is_let_in = scope["type"] == "lifespan" or hmac.compare_digest(
            _token_of(HTTPConnection(scope)).encode(), token.encode()
        )
        await (app if is_let_in else refusal)(scope, receive, send)

    return guarded


def _token_of(request: HTTPConnection) -> str:
    """From its header, or from its URL: some clients can be given nothing else."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    return token.strip() if scheme.lower() == "bearer" else request.query_params.get("token", "")
