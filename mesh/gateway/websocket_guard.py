"""Bounds what a WebSocket can make uvicorn keep, in the cases that an application cannot see."""

import asyncio

from uvicorn.protocols.websockets.websockets_sansio_impl import WebSocketsSansIOProtocol
from websockets.frames import Frame

from mesh.gateway.limits import MIB

FRAGMENTS_LIMIT = 1024
"""Frames in one message. Empty ones do not count towards its size."""
UNSENT_BYTES_LIMIT = 2 * MIB
"""Only the answers to pings can pile up this far, because data waits for the reader."""
PONG_S = 120.0
"""How long a ping may go unanswered. On a slow link, it waits behind megabytes in buffers."""
CLOSE_S = 5.0
"""How long a client may take to read the last bytes of a tunnel that has ended."""


class GuardedWebSocket(WebSocketsSansIOProtocol):
    """A WebSocket connection that is cut off when it exceeds one of these limits."""

    _fragments = 0

    def handle_cont(self, event: Frame) -> None:
        """Counts a message's further frames."""
        self._fragments = 0 if event.fin else self._fragments + 1
        super().handle_cont(event)

    def data_received(self, data: bytes) -> None:
        """Checks the limits after each read."""
        super().data_received(data)
        if not self.transport.is_closing() and (
            self._fragments >= FRAGMENTS_LIMIT
            or self.transport.get_write_buffer_size() > UNSENT_BYTES_LIMIT
        ):
            self.transport.abort()

    def on_task_complete(self, task: asyncio.Task[None]) -> None:
        """Ends the connection soon, even if the client never reads again."""
        super().on_task_complete(task)
        self.loop.call_later(CLOSE_S, self._cut_off)

    def _cut_off(self) -> None:
        if self in self.connections:
            self.transport.abort()

    def shutdown(self) -> None:
        """Leaves a closing connection alone. uvicorn would raise, and end all other requests."""
        if not self.transport.is_closing():
            super().shutdown()
