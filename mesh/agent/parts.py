"""The parts that one attempt's handler has yielded."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from mesh.local.streams import Restart


class Yielded:
    """The stream of one attempt.

    Attributes:
        parts: The encoded parts since the last restart, which replaces this list.
        size: Their bytes, and one more for each.
    """

    def __init__(self, send: Callable[[int, msgspec.Raw], None]) -> None:
        """Takes the function that sends a part and its number to the readers."""
        self._send = send
        self.parts: list[msgspec.Raw] = []
        self.size = 0

    def add(self, part: msgspec.Raw) -> None:
        """Appends a part, and sends it."""
        self._send(len(self.parts), part)
        self.parts.append(part)
        self.size += len(part) + 1

    def restart(self) -> None:
        """Discards all parts."""
        self.parts, self.size = [], 0

    def forwarder(self) -> Callable[[Iterable[Any]], Iterator[Any]]:
        """Returns a filter for the parts of a child's stream that begins now.

        A handler that forwards the child's `Restart` discards its own earlier parts too. The filter
        puts them back, unless the handler has begun to yield them again by itself.
        """
        earlier, count = self.parts, len(self.parts)

        def forward(parts: Iterable[Any]) -> Iterator[Any]:
            for part in parts:
                before = self.parts
                yield part
                if isinstance(part, Restart) and self.parts is not before and not self.parts:
                    for each in earlier[:count]:
                        self.add(each)

        return forward
