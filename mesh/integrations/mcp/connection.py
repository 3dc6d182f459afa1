"""A connection to one MCP server, for any thread: opened at its first use, and after each loss.

The SDK runs on an event loop in a thread of its own. So tools can be listed while an agent's
file is imported, and called whatever loop the agent has.
"""

import asyncio
import threading
from collections.abc import AsyncIterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from functools import cache
from typing import Any

import anyio
import httpx2
from mcp import Client
from mcp.shared.dispatcher import ProgressFnT
from mcp.shared.exceptions import ConnectionClosedError, MCPError, SessionNotFoundError
from mcp.types import CallToolResult, Tool

from mesh.agent.redaction import redactor
from mesh.integrations.mcp.endpoints import Command, TurnedAway, Url
from mesh.integrations.mcp.errors import ServerLost, ServerUnavailable, ToolFailed

PAGES_LIMIT = 100
"""Of the list of a server's tools."""
NOT_SENT = (httpx2.ConnectError, httpx2.ConnectTimeout, TurnedAway)


class Connection:
    """Lists and calls a server's tools.

    Args:
        endpoint: the way to the server.
        start_s: how long it may take until it answers for the first time.
    """

    def __init__(self, endpoint: Command | Url, start_s: float) -> None:
        self._endpoint = endpoint
        self._start_s = start_s
        self._session: _Session | None = None
        self._loop = _loop()

    def tools(self) -> list[Tool]:
        """All its tools, in a session for this alone: who only imports a file keeps no server.

        Raises:
            ServerUnavailable: it did not list them.
        """
        return asyncio.run_coroutine_threadsafe(self._tools(), self._loop).result()

    def call(
        self, tool: str, inputs: dict[str, Any], traceparent: str, progress: ProgressFnT
    ) -> Future[CallToolResult]:
        """Begins a call. Its future can be cancelled, and fails with what `errors` has."""
        calling = self._call(tool, inputs, {"traceparent": traceparent}, progress)
        return asyncio.run_coroutine_threadsafe(calling, self._loop)

    async def _tools(self) -> list[Tool]:
        session = _Session(self._endpoint, self._start_s)
        try:
            await session.client()
            return session.tools
        finally:
            await session.close()

    async def _call(
        self, tool: str, inputs: dict[str, Any], meta: Any, progress: ProgressFnT
    ) -> CallToolResult:
        if self._session is None or self._session.ended.is_set():
            self._session = _Session(self._endpoint, self._start_s)
        session = self._session
        client = await session.client()
        try:
            return await client.call_tool(tool, inputs, progress_callback=progress, meta=meta)
        except SessionNotFoundError as error:
            await session.close()
            raise ServerUnavailable(session.fault("has forgotten its session", error)) from None
        except ConnectionClosedError as error:
            if isinstance(error.__cause__, NOT_SENT):
                raise ServerUnavailable(session.fault("is not available", error)) from None
            # Over HTTP each call has its own connection, and others may be well.
            if isinstance(self._endpoint, Command):
                await session.close()
            raise ServerLost(session.fault("was lost during the call", error)) from None
        except (MCPError, RuntimeError, ValueError) as error:  # these two: a malformed result
            raise ToolFailed(str(error)) from None


class _Session:
    """One life of a connection. A task holds it open, so that it outlasts any one caller."""

    def __init__(self, endpoint: Command | Url, start_s: float) -> None:
        self.tools: list[Tool] = []
        self.ended = asyncio.Event()
        self._endpoint = endpoint
        self._start_s = start_s
        self._tried = asyncio.Event()
        self._opened: Client | Exception = TimeoutError(
            f"no answer within start_timeout={start_s:g} s"
        )
        self._task = asyncio.create_task(self._hold())

    async def client(self) -> Client:
        """Waits until it is open.

        Raises:
            ServerUnavailable: it never will be.
        """
        await self._tried.wait()
        if isinstance(self._opened, Exception):
            raise ServerUnavailable(self.fault("is not available", self._opened))
        return self._opened

    async def close(self) -> None:
        """Ends it, and waits until a server's process is gone."""
        self.ended.set()
        await asyncio.shield(self._task)

    def fault(self, what: str, error: BaseException) -> str:
        """What happened to the server, for people."""
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        why = str(error.__cause__ or "") or str(error) or type(error).__name__
        endpoint = self._endpoint
        return redactor.clean(f"the MCP server {endpoint.name} {what} ({why}); {endpoint.hint()}")

    async def _hold(self) -> None:
        try:
            with anyio.move_on_after(self._start_s) as starting:
                async with Client(self._transport()) as client:
                    # The SDK checks results by this list, and would else ask for it after a call.
                    self.tools = await _listed(client)
                    starting.deadline = float("inf")
                    self._opened = client
                    self._tried.set()
                    await self.ended.wait()
        except Exception as error:  # noqa: BLE001  # told to whoever waits for it
            self._opened = error
        finally:
            self.ended.set()
            self._tried.set()

    @asynccontextmanager
    async def _transport(self) -> AsyncIterator[tuple[Any, Any]]:
        """The endpoint's streams, watched: a call to a server that has died would be in doubt."""
        passing, passed = anyio.create_memory_object_stream[Any]()

        async def watch(incoming: Any) -> None:
            with passing, suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
                async for message in incoming:
                    await passing.send(message)
            self.ended.set()

        with passing, passed:
            async with self._endpoint.opened() as streams, anyio.create_task_group() as group:
                group.start_soon(watch, streams[0])
                yield passed, streams[1]
                group.cancel_scope.cancel()


async def _listed(client: Client) -> list[Tool]:
    tools: list[Tool] = []
    cursor = None
    for _ in range(PAGES_LIMIT):
        page = await client.list_tools(cursor=cursor)
        tools += page.tools
        if not (cursor := page.next_cursor):
            return tools
    raise ValueError(f"its list of tools has over {PAGES_LIMIT} pages")


@cache
def _loop() -> asyncio.AbstractEventLoop:
    """The loop of all connections of a process."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="mcp", daemon=True).start()
    return loop
