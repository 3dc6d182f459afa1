"""A client's core, whose peer and clock the test plays."""

from typing import Any

from mesh.client.core import ClientCore, ClientTask
from mesh.local.ipc.codec import for_peer
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.messages import Refused as RefusedMessage
from mesh.local.messages import Submit
from mesh.local.options import Options


class Talk:
    """A client's core at the peer anna, whose part the test plays, and a clock."""

    def __init__(self) -> None:
        self.now = 0.0
        self.core = ClientCore("run", clock=lambda: self.now)
        self.core.connected("anna", "aaa")

    def submit(self, *, is_awaited: bool = False, **options: Any) -> ClientTask:
        order = self.core.order("echo", Options(**options), collect=False, awaited=is_awaited)
        entry = self.core.entry(order, 0, encode_inputs({}), order.options.key)
        self.core.submit([entry])
        return entry

    def said(self) -> Any:
        (message,) = for_peer().feed(self.core.take_outgoing())
        return message

    def refuse(self, kind: str, retry_ms: int = 500, **fields: Any) -> Submit:
        """Refuses the one submission that was sent, and returns it."""
        said: Submit = self.said()
        self.core.receive(
            RefusedMessage(
                request=said.request, kind=kind, message="why", retry_after_ms=retry_ms, **fields
            )
        )
        return said

    def unavailable(self, hint: str = "aaa") -> Submit:
        return self.refuse("Unavailable", hint=hint, local_hint="local")

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.core.resubmit(self.now)

    def expire(self, entry: ClientTask) -> Any:
        """Waits as long as a caller would, without another word from the peer."""
        until = self.core.until(entry)
        assert until is not None
        self.now = max(self.now, until)
        self.core.expire(entry)
        return entry.outcome
