"""The outbox of tasks: nothing is said to peers that were revoked."""

import msgspec

from protocols import outbox

FORSAKEN_LIMIT = 4096


class TaskOutbox(outbox.Outbox):
    """Collects the effects of a step.

    Attributes:
        forsaken: peers that were revoked; bounded, the first makes room.
    """

    __slots__ = ("_requests", "forsaken")

    def __init__(self, boot: int = 0) -> None:
        super().__init__()
        # Numbers grow over restarts, so that a late answer is for nobody.
        self._requests = boot << 32
        self.forsaken: dict[bytes, None] = {}

    def send(
        self, to: bytes, message: msgspec.Struct, *, prompt: bool = False, ahead: bool = False
    ) -> None:
        """A message to one peer, unless it was revoked."""
        if to not in self.forsaken:
            super().send(to, message, prompt=prompt, ahead=ahead)

    def next_request(self) -> int:
        """Return a number for a request to another peer."""
        self._requests += 1
        return self._requests

    def forsake(self, peer: bytes) -> None:
        """From now on nothing is said to a peer."""
        self.forsaken[peer] = None
        if len(self.forsaken) > FORSAKEN_LIMIT:
            del self.forsaken[next(iter(self.forsaken))]
