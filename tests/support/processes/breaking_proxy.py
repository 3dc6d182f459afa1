"""A TCP proxy on the loopback interface whose link can be cut, as a network's is."""

import contextlib
from functools import partial

import anyio.from_thread
import trio


class Link:
    """While the link is cut, it swallows all data, and neither end is told."""

    def __init__(self, target):
        self.target, self.port, self.is_cut = target, 0, False
        self._connections = set()

    def close_all(self):
        for scope in self._connections:
            scope.cancel()

    async def _carry(self, source, target, scope):
        with contextlib.suppress(trio.BrokenResourceError):
            async for data in source:
                if not self.is_cut:
                    await target.send_all(data)
        if not self.is_cut:
            scope.cancel()

    async def serve(self, near):
        with contextlib.suppress(OSError):
            async with (
                await trio.open_tcp_stream("127.0.0.1", self.target) as far,
                trio.open_nursery() as both,
            ):
                self._connections.add(both.cancel_scope)
                both.start_soon(self._carry, near, far, both.cancel_scope)
                both.start_soon(self._carry, far, near, both.cancel_scope)
                await trio.sleep_forever()


@contextlib.contextmanager
def in_front_of(port):
    """Serves in a thread. Gives the link, and a context manager within which it is cut."""
    link = Link(port)

    @contextlib.contextmanager
    def outage():
        link.is_cut = True
        yield
        portal.call(link.close_all)
        link.is_cut = False

    with anyio.from_thread.start_blocking_portal("trio") as portal:
        serving, listeners = portal.start_task(
            partial(trio.serve_tcp, link.serve, 0, host="127.0.0.1")
        )
        link.port = listeners[0].socket.getsockname()[1]
        try:
            yield link, outage
        finally:
            serving.cancel()
