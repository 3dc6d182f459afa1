"""The parts that one attempt's handler has yielded."""

from collections.abc import Callable

import msgspec

parts_in = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
"""Splits an encoded list into its encoded parts."""


class Yielded:
    """The stream of one attempt.

    Attributes:
        parts: The encoded parts since the last restart.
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
