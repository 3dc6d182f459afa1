"""Serves the holders of the mesh's access tokens, each with an MCP server of its own.

That server's client presents the token, so the peer decides what the caller may do. Tool lists,
sessions and notifications belong to a server, so no two tokens share any of them.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable

import anyio
from starlette.applications import Starlette
from starlette.requests import HTTPConnection
from starlette.responses import PlainTextResponse, Response
from starlette.types import Message, Receive, Scope, Send

from mesh.client.pool import ClientPool, PooledClient
from mesh.http.serving import token_of
from mesh.integrations.mcp.server import MeshServer
from mesh.local.errors import MeshError, Refused, Unauthorized

CALLERS_LIMIT = 128
"""Tokens that have a server. The one that has been idle for longest makes room."""
REQUESTS_LIMIT = 64
"""Open requests of one token, including its streams of notifications."""
SESSIONS_LIMIT = 256
"""Sessions of one token. Only clients with a protocol version before 2026 have sessions."""
IDLE_S = 1800.0
CHECK_S = 0.5


class _Caller:
    """The application of one token, and its open requests."""

    def __init__(self, app: Starlette) -> None:
        self.app = app
        self.is_ready = asyncio.Event()
        self.life = anyio.CancelScope()
        self.requests: set[anyio.CancelScope] = set()
        self.used_at = time.monotonic()
        self.ending: MeshError = Refused("Unavailable", "the server is stopping")

    async def serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answers a request, and cuts the answer short if the token ends meanwhile."""
        last: Message | None = None

        async def send_and_note(message: Message) -> None:
            nonlocal last
            await send(message)
            last = message

        with anyio.CancelScope() as request:
            self.requests.add(request)
            try:
                await self.is_ready.wait()
                await self.app(scope, receive, send_and_note)
            finally:
                self.requests.remove(request)
                self.used_at = time.monotonic()
        if not request.cancel_called:
            return
        if last is None:
            await _refusal(self.ending)(scope, receive, send)
        elif last["type"] == "http.response.start" or last.get("more_body"):
            await send({"type": "http.response.body"})

    async def wait_for_end(self, client: PooledClient) -> None:
        """Returns when the token has ended, or has not been used for `IDLE_S`."""
        try:
            while self.requests or time.monotonic() < self.used_at + IDLE_S:
                await anyio.sleep(CHECK_S)
                client.check()
        except MeshError as error:
            self.ending = error


class Callers:
    """An ASGI application that passes each request to the server of its token.

    Args:
        server: The operator's server, whose settings the callers' servers take over.
        pool: Lends the callers' clients.
        application: Makes the HTTP application of a server, with at most so many sessions.
    """

    def __init__(
        self,
        server: MeshServer,
        pool: ClientPool,
        application: Callable[[MeshServer, int], Starlette],
    ) -> None:
        self._server = server
        self._pool = pool
        self._application = application
        self._callers: dict[str, _Caller] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answers one request."""
        token = token_of(HTTPConnection(scope))
        try:
            async with contextlib.AsyncExitStack() as loan:
                client = await loan.enter_async_context(self._pool.client(token))
                caller = self._callers.get(token) or self._start(token, client, loan)
            if len(caller.requests) >= REQUESTS_LIMIT:
                raise Refused("Busy", f"this token has {REQUESTS_LIMIT} open requests: try again")
        except MeshError as error:
            await _refusal(error)(scope, receive, send)
        else:
            await caller.serve(scope, receive, send)

    async def aclose(self) -> None:
        """Stops all callers' servers."""
        for token in list(self._callers):
            self._stop(token)
        await asyncio.gather(*self._tasks)

    def _start(self, token: str, client: PooledClient, loan: contextlib.AsyncExitStack) -> _Caller:
        """Starts a server, which takes over the loan of its client."""
        self._make_room()
        server = self._server.for_caller(client)
        caller = self._callers[token] = _Caller(self._application(server, SESSIONS_LIMIT))
        kept = loan.pop_all()

        async def run() -> None:
            with caller.life:
                async with kept, server.session_manager.run(), anyio.create_task_group() as group:
                    caller.is_ready.set()
                    group.start_soon(server.follow, self._server)
                    await caller.wait_for_end(client)
                    if self._callers.get(token) is caller:
                        self._stop(token)

        task = asyncio.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return caller

    def _make_room(self) -> None:
        if len(self._callers) < CALLERS_LIMIT:
            return
        idle = [(each.used_at, token) for token, each in self._callers.items() if not each.requests]
        if not idle:
            raise Refused("Busy", f"{CALLERS_LIMIT} other tokens have open requests: try again")
        self._stop(min(idle)[1])

    def _stop(self, token: str) -> None:
        caller = self._callers.pop(token)
        for scope in (*caller.requests, caller.life):
            scope.cancel()


def _refusal(error: MeshError) -> Response:
    if isinstance(error, Unauthorized):
        challenge = {"WWW-Authenticate": 'Bearer error="invalid_token"'}
        return PlainTextResponse(f"{error}\n", 401, challenge)
    if isinstance(error, Refused) and error.kind == "Busy":
        return PlainTextResponse(f"{error}\n", 429, {"Retry-After": "1"})
    # The error itself may name paths on this host.
    return PlainTextResponse("no peer can check tokens now: try again\n", 503, {"Retry-After": "1"})
