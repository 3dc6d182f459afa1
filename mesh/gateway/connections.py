"""The limits of one HTTP connection, which apply before any token has been checked.

uvicorn's protocol for httptools limits neither the size of headers nor the time that a request or
a reader may take, so this subclass does. Each connection checks its deadlines once a second, which
costs a request nothing.
"""

import asyncio
import math
from collections.abc import Awaitable
from typing import Any, ClassVar, cast

import httptools
from starlette.types import Message, Receive, Scope, Send
from uvicorn.protocols.http.httptools_impl import (
    STATUS_LINE,
    HttpToolsProtocol,
    RequestResponseCycle,
)

from mesh.definitions.quantities import size_text
from mesh.gateway import limits
from mesh.gateway.problems import response_for
from mesh.local.errors import Refused
from mesh.local.ipc.descriptors import is_reserved

CHECK_S = 1.0
SLICE_BYTES = 128 * 1024


class LimitedConnection(HttpToolsProtocol):
    """An HTTP/1.1 connection whose other side cannot hold memory or a place for ever."""

    _unread: ClassVar[dict["LimitedConnection", int]] = {}
    """The sizes of the large bodies that are being sent, the oldest first."""
    _idle: ClassVar[dict["LimitedConnection", None]] = {}
    """The connections without a request in progress, the one that has waited longest first."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Starts the deadline of the first request, and makes room if the gateway is full."""
        super().connection_made(transport)
        self._running: RequestResponseCycle | None = None
        self._due = self.loop.time() + limits.ARRIVAL_S
        """When more of a request must have arrived."""
        self._is_stopping = False
        self._head_bytes = 0
        """What has arrived since the last complete head or piece of a body."""
        self._unsent, self._read_at = 0, self.loop.time()
        self._timer = self.loop.call_later(CHECK_S, self._check)
        self._idle[self] = None
        tcp = transport.get_extra_info("socket")
        if len(self.connections) > limits.CONNECTIONS_LIMIT or (tcp and is_reserved(tcp.fileno())):
            text = f"this gateway has {len(self.connections) - 1} connections: try again"
            next(iter(self._idle)).refuse(Refused("Busy", text))

    def connection_lost(self, exc: Exception | None) -> None:
        """Tells the running request, which uvicorn does not if others are queued behind it."""
        self._release()
        if self._running is not None and not self._running.response_complete:
            self._running.disconnected = True
            self._running.message_event.set()
        super().connection_lost(exc)

    def shutdown(self) -> None:
        """Closes the connection once its request has been answered."""
        self._is_stopping = True
        super().shutdown()

    def _release(self) -> None:
        self._timer.cancel()
        self._unset_keepalive_if_required()
        self._idle.pop(self, None)
        self._unread.pop(self, None)

    def refuse(self, refused: Refused) -> None:
        """Closes the connection, and says why unless that could be taken for another answer."""
        self._idle.pop(self, None)
        running = self._running
        if running is None:
            may_answer = True
        elif running.more_body and running is self.cycle:
            may_answer = not running.response_started  # Nothing happens before a body has arrived.
        else:
            may_answer = running.response_complete
        if running is not None:
            running.disconnected = True
        if may_answer and not self.transport.is_closing():
            response = response_for(refused)
            head = _head([*response.raw_headers, (b"connection", b"close")])
            self.transport.write(STATUS_LINE[response.status_code] + head + response.body)
        self.transport.close()

    # Requests.

    def data_received(self, data: bytes) -> None:
        """Parses what has arrived."""
        self._unset_keepalive_if_required()
        if self._due == math.inf and self in self._idle:  # Blank lines do not begin a message.
            self._due = self.loop.time() + limits.ARRIVAL_S
        self._head_bytes += len(data)
        try:
            while data:
                data = self._parse(data)
            if self._head_bytes > limits.HEAD_BYTES_LIMIT:
                self.refuse(_head_too_large())
        except httptools.HttpParserError as error:
            cause = error.__context__
            malformed = Refused("Malformed", "the request is not valid HTTP/1.1")
            self.refuse(cause if isinstance(cause, Refused) else malformed)

    def _parse(self, data: bytes) -> bytes:
        """Feeds the parser, and returns what has to be fed again."""
        try:
            self.parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            method = self.parser.get_method()
            if method == b"CONNECT" or self not in self._idle:
                raise httptools.HttpParserError from None
            if self._get_upgrade() == b"websocket":
                self._release()
                self.handle_websocket_upgrade()
                return b""
            # Java's client offers HTTP/2 by default, and the parser skips the body of any offer.
            self.parser = httptools.HttpRequestParser(self)
            head = _head([each for each in self.headers if each[0] != b"upgrade"])
            return b"%s %s HTTP/1.1\r\n%s%s" % (method, self.url, head, data[upgrade.args[0] :])
        return b""

    def _should_upgrade(self) -> bool:
        return True  # `_parse` deals with every offer.

    def on_headers_complete(self) -> None:
        """Starts a request, unless its head is too large."""
        size = len(self.url) + sum([len(name) + len(value) for name, value in self.headers])
        if size > limits.HEAD_BYTES_LIMIT or len(self.headers) > limits.HEADERS_LIMIT:
            raise _head_too_large()
        if len(self.pipeline) >= limits.PIPELINE_LIMIT:
            raise Refused("Busy", "too many requests are queued on this connection")
        self._head_bytes, self._due = 0, self.loop.time() + limits.ARRIVAL_S
        self.scope["headers"] = list(self.headers)  # The parser appends trailers to its own list.
        super().on_headers_complete()

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: Any) -> None:
        self._running = cycle
        self._unset_keepalive_if_required()
        self._idle.pop(self, None)
        super()._start_asgi_task(cycle, cast(Any, self._serve))

    def on_body(self, body: bytes) -> None:
        """Gives a body more time for each piece, unless its request has already been refused."""
        self._head_bytes = 0
        if not self.cycle.response_complete:
            earned = self._due + len(body) / limits.BODY_BYTES_PER_S
            self._due = min(earned, self.loop.time() + limits.ARRIVAL_S)
        super().on_body(body)

    def on_message_complete(self) -> None:
        """Ends a request's deadline."""
        super().on_message_complete()
        if self.parser.should_upgrade():
            return
        self.cycle.more_body = False
        self._due = math.inf
        if self.cycle.response_complete:  # It was refused early, and the connection is idle now.
            self.on_response_complete()

    # Responses.

    def on_response_complete(self) -> None:
        """Counts the connection as idle, unless another request is queued."""
        if not self.transport.is_closing():
            self._idle[self] = None
        super().on_response_complete()

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        def send_within_limits(message: Message) -> Awaitable[None]:
            is_large = len(message.get("body", b"")) > SLICE_BYTES
            return self._send_large(send, message) if is_large else send(message)

        await self.app(scope, receive, send_within_limits)

    async def _send_large(self, send: Send, message: Message) -> None:
        """Sends a body in slices, because a TLS transport does not show what it has buffered."""
        body = message["body"]
        self._unread[self] = len(body)
        excess = sum(self._unread.values()) - limits.UNREAD_BYTES_LIMIT
        while excess > 0:
            slowest = next(iter(self._unread))
            excess -= self._unread.pop(slowest)
            slowest.transport.abort()
        try:
            for start in range(0, len(body), SLICE_BYTES):
                await send(
                    {**message, "body": body[start : start + SLICE_BYTES], "more_body": True}
                )
            await send({**message, "body": b""})
        finally:
            self._unread.pop(self, None)

    def resume_writing(self) -> None:
        """Notes that a slow reader has caught up."""
        super().resume_writing()
        self._read_at = self.loop.time()

    def _check(self) -> None:
        self._timer = self.loop.call_later(CHECK_S, self._check)
        now, unsent = self.loop.time(), self.transport.get_write_buffer_size()
        if not unsent or unsent < self._unsent:
            self._read_at = now
        self._unsent = unsent
        if now - self._read_at > limits.STALL_S:
            self.transport.abort()
        elif self.transport.is_closing():
            if self._is_stopping and not unsent:
                # An idle caller does not answer the closing message of TLS.
                self._timer.cancel()
                self._timer = self.loop.call_later(CHECK_S, self.transport.abort)
        elif self.flow.read_paused or (self._running and self._running.waiting_for_100_continue):
            self._due += CHECK_S  # The caller is waiting for the gateway.
        elif now > self._due:
            text = (
                f"the request arrives too slowly: its headers may take {limits.ARRIVAL_S:g} s, and "
                f"its body needs {size_text(limits.BODY_BYTES_PER_S)} a second"
            )
            self.refuse(Refused("RequestTimeout", text))


def _head(headers: list[tuple[bytes, bytes]]) -> bytes:
    return b"".join(b"%s: %s\r\n" % header for header in headers) + b"\r\n"


def _head_too_large() -> Refused:
    return Refused(
        "HeadersTooLarge",
        f"a request can have at most {limits.HEADERS_LIMIT} headers, and "
        f"{size_text(limits.HEAD_BYTES_LIMIT)} in them and its URL",
    )
