"""Gives each request a client that acts with the caller's token, and reads its body."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from starlette.requests import ClientDisconnect, HTTPConnection, Request
from starlette.types import ASGIApp, Receive, Scope, Send

from mesh.client.pool import PooledClient
from mesh.definitions.quantities import size_text
from mesh.gateway import limits
from mesh.gateway.json_bodies import SMALL_BYTES, decode
from mesh.gateway.problems import as_refusal, response_for
from mesh.gateway.state import gateway_of
from mesh.local.errors import MeshError, Refused, Unauthorized

TOKEN_PARAMETER = "access_token"  # noqa: S105


def token_of(connection: HTTPConnection, *, may_be_in_url: bool = False) -> str:
    """Returns the bearer token of a request, which only a peer can check.

    Raises:
        Unauthorized: There is none.
    """
    scheme, _, token = connection.headers.get("authorization", "").partition(" ")
    token = token.strip() if scheme.lower() == "bearer" else ""
    if may_be_in_url and not token:
        token = connection.query_params.get(TOKEN_PARAMETER, "")
    if not token:
        raise Unauthorized(
            "the request needs the header `Authorization: Bearer TOKEN`; `mesh token create` "
            "makes a token"
        )
    return token


class Caller:
    """A request whose token a peer has accepted.

    Attributes:
        stack: What is released when the response has ended.
    """

    def __init__(
        self, request: Request, token: str, client: PooledClient, stack: contextlib.AsyncExitStack
    ) -> None:
        self.request, self.token, self.client, self.stack = request, token, client, stack
        self.gateway = gateway_of(request)

    def count_stream(self) -> None:
        """Counts the response as an open stream, or raises ``Busy``."""
        self.stack.enter_context(self.gateway.streams.hold(self.token))

    async def body(self, limit: int = limits.JSON_BYTES_LIMIT) -> bytes:
        """Reads the request's body. Call it only once.

        Raises:
            Refused: ``TooLarge``, ``UnsupportedMediaType`` or ``Busy``.
        """
        headers, quota, token = self.request.headers, self.gateway.bodies, self.token
        if headers.get("content-encoding", "identity").lower() != "identity":
            raise Refused("UnsupportedMediaType", "send the body without a Content-Encoding")
        _check_size(float(headers.get("content-length", 0)), limit)
        body, size = bytearray(), 0
        self.stack.callback(lambda: quota.give_back(token, size))
        async for piece in self.request.stream():
            _check_size(size + len(piece), limit)
            quota.take(token, len(piece))
            size += len(piece)
            body += piece
        return bytes(body)

    async def json(self, shape: Any = Any) -> Any:
        """Reads the body as JSON of a type. An empty body stands for ``{}``.

        Raises:
            Refused: ``Malformed``, ``InvalidInput``, or as for `body`.
        """
        value = await self.decode(await self.body() or b"{}")
        try:
            return msgspec.convert(value, shape)
        except msgspec.ValidationError as error:
            raise Refused("InvalidInput", f"the body is not valid: {error}") from None

    async def decode(self, body: bytes) -> Any:
        """Decodes JSON. Large bodies take turns, and leave as much time to other requests."""
        if len(body) <= SMALL_BYTES:
            return decode(body)
        gateway, loop = self.gateway, asyncio.get_running_loop()
        await gateway.decoding.acquire()
        began = time.monotonic()
        try:
            return decode(body, self._reserve)
        finally:
            loop.call_later(time.monotonic() - began, gateway.decoding.release)

    def _reserve(self, size: int) -> None:
        self.gateway.bodies.take(self.token, size)
        self.stack.callback(self.gateway.bodies.give_back, self.token, size)


def _check_size(size: float, limit: int) -> None:
    if size > limit:
        raise Refused("TooLarge", f"the body of this request can have at most {size_text(limit)}")


class Authenticated:
    """An ASGI endpoint that calls a handler with a `Caller`, and turns errors into problems.

    Args:
        handler: Returns the response. The caller's client stays open until that has been sent.
    """

    may_be_in_url = False
    """Whether the token may be a query parameter, which proxies write to their logs."""
    only_reads = False
    """Whether it changes nothing, whatever its method is."""

    def __init__(self, handler: Callable[[Caller], Awaitable[ASGIApp]]) -> None:
        self._handler = handler

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves one request."""
        request = Request(scope, receive)
        gateway, may_have_acted = gateway_of(request), False
        async with contextlib.AsyncExitStack() as stack:
            try:
                token = token_of(request, may_be_in_url=self.may_be_in_url)
                client = await stack.enter_async_context(gateway.pool.client(token))
                stack.enter_context(gateway.requests.hold(token))
                may_have_acted = not (self.only_reads or scope["method"] in ("GET", "HEAD"))
                if not may_have_acted:
                    gateway.reads.charge(token)
                response = await self._handler(Caller(request, token, client, stack))
            except ClientDisconnect:
                return
            except (MeshError, TimeoutError) as error:
                response = self.refuse(request, as_refusal(error, may_have_acted=may_have_acted))
            await response(scope, receive, send)

    def refuse(self, request: Request, refused: Refused) -> ASGIApp:
        """Returns the response to a request that has failed."""
        return response_for(refused)
