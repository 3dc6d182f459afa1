"""Splits the bytes of a stream into server-sent events (HTML standard, section 9.2.6).

The providers' packages end a stream in the same way after its last event and after a dropped
connection, so the events are read here.
"""

from codecs import BOM_UTF8

from mesh.definitions.quantities import size_text
from mesh.models.failures import Failure

DONE = "[DONE]"
"""The last event of a chat completion."""
EVENT_LIMIT = 256 * 1024 * 1024
"""Bytes of one event, which may hold generated images."""


class EventReader:
    """Reads the data of one stream's events. It skips keep-alives, which have none."""

    def __init__(self) -> None:
        self._line, self._data = bytearray(), bytearray()
        self._is_after_return = False

    def feed(self, chunk: bytes) -> list[str]:
        """Returns the data of the events that a chunk completes.

        Raises:
            Failure: An event is too large.
        """
        events = []
        for piece in chunk.splitlines(keepends=True):
            ends_previous = self._is_after_return and piece == b"\n"
            self._is_after_return = piece.endswith(b"\r")
            self._line += piece.rstrip(b"\r\n")
            if len(self._line) + len(self._data) > EVENT_LIMIT:
                raise Failure(
                    f"an event of its stream is over {size_text(EVENT_LIMIT)}", is_final=True
                )
            if ends_previous or not piece.endswith((b"\r", b"\n")):
                continue
            line, self._line = self._line.removeprefix(BOM_UTF8), bytearray()
            if line.startswith(b"data:"):
                self._data += line.removeprefix(b"data:") + b"\n"
            elif not line:
                events.append(self._data.strip().decode(errors="replace"))
                self._data.clear()
        return [each for each in events if each]

    def close(self) -> list[str]:
        """Returns the data of a last event that no empty line follows. It may be incomplete."""
        return self.feed(b"\r\r")
