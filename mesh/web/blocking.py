"""Lets a tab use code that takes a blocking client, without holding up the server or other tabs."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from mesh.client import Client

T = TypeVar("T")


class BlockingClient:
    """A client and the one thread that uses it. Both are created when they are first needed."""

    def __init__(self, connect: Callable[[], Client]) -> None:
        self._connect = connect
        self._thread: ThreadPoolExecutor | None = None
        self._clients: list[Client] = []

    async def run(self, work: Callable[[Client], T]) -> T:
        """Runs `work` with the client in its thread. If cancelled first, `work` never starts."""
        self._thread, clients = self._thread or ThreadPoolExecutor(1, "mesh-ui"), self._clients

        def connected() -> T:
            if not clients:
                clients.append(self._connect())
            return work(clients[0])

        return await asyncio.wrap_future(self._thread.submit(connected))

    def close(self) -> None:
        """Closes the client once its work has ended, without waiting. `run` connects again."""
        thread, clients, self._thread, self._clients = self._thread, self._clients, None, []
        if thread is not None:
            thread.submit(lambda: clients.pop().close() if clients else None)
            thread.shutdown(wait=False)
