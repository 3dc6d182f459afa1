"""The HTTP server, listening socket and token handling that `mesh mcp` and `mesh ui` share.

Either of their package extras installs the dependencies of this module.
"""

import hmac
import ipaddress
import socket
from collections.abc import Callable

import uvicorn
from starlette.requests import HTTPConnection
from starlette.types import ASGIApp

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


def host_of(listener: socket.socket) -> str:
    """Its host, as a URL has it."""
    address: str = listener.getsockname()[0]
    if ipaddress.ip_address(address).is_unspecified:
        return socket.gethostname()
    return f"[{address}]" if ":" in address else address


def token_of(request: HTTPConnection) -> str:
    """Returns the token in the header, or else in the URL: some clients take nothing else."""
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    return given.strip() if scheme.lower() == "bearer" else request.query_params.get("token", "")


def brings(request: HTTPConnection, token: str) -> bool:
    """Whether a request has this token."""
    return hmac.compare_digest(token_of(request).encode(), token.encode())


async def serve(
    app: ASGIApp, listener: socket.socket, serving: Callable[[str], None], websockets: bool = False
) -> None:
    """Serves until SIGINT or SIGTERM; `serving` is told the URL once requests are answered."""
    config = uvicorn.Config(
        app,
        log_config=None,
        access_log=False,
        ws="wsproto" if websockets else "none",
        limit_concurrency=CONNECTIONS_LIMIT,
        timeout_graceful_shutdown=SHUTDOWN_S,
    )

    class Announcing(uvicorn.Server):
        async def startup(self, sockets: list[socket.socket] | None = None) -> None:
            await super().startup(sockets)
            serving(f"http://{host_of(listener)}:{listener.getsockname()[1]}")

    await Announcing(config).serve([listener])
