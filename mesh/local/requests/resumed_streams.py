"""Reads a task's stream from any position, and rewinds only over the parts that have changed.

A position is a number of parts and a digest of those parts, so it does not depend on a peer or an
attempt. The reader always fetches the stream from its start, to compare it with that digest.

Invariant: a caller who applies every event to the parts of its position ends up with the result.
"""

import hashlib
import re
from collections.abc import Iterator
from typing import Any

import msgspec

from mesh.definitions.typed_values import text_of
from mesh.local.options import ReadValue
from mesh.local.requests.streams import Cursor

DIGEST_BYTES = 12
PAGE_PARTS = 1024
"""How many parts of a result are digested at once."""
_START = re.compile(rf"([0-9]{{1,10}})(?:-([0-9a-f]{{{2 * DIGEST_BYTES}}}))?")
_encode_plain = msgspec.msgpack.Encoder(enc_hook=text_of).encode


class StreamPart(msgspec.Struct, frozen=True):
    """One part of a stream.

    Attributes:
        number: Its index in the task's result, counted from 0.
        value: What the handler yielded.
        position: Pass this to `Handle.stream` to resume after this part.
    """

    number: int
    value: Any
    position: str


class Rewind(msgspec.Struct, frozen=True):
    """A marker in a stream that means: discard the parts from `number` on, which have changed.

    Attributes:
        number: How many parts stay valid. It is also the number of the next part.
        position: Pass this to `Handle.stream` to resume after this marker.
    """

    number: int
    position: str


StreamEvent = StreamPart | Rewind


def parse_start(start: int | str) -> tuple[int, bytes]:
    """Returns the number of parts that a reader already has, and their digest if it is given.

    Raises:
        ValueError: `start` is neither a part number nor a position.
    """
    found = _START.fullmatch(str(start))
    if found is None:
        raise ValueError(
            f"a stream cannot start at {str(start)[:80]!r}: give a part number from 0, or the "
            "position that came with the last part"
        )
    return int(found[1]), bytes.fromhex(found[2] or "")


class ResumingReader(Cursor):
    """Turns a peer's answers and the task's result into parts and rewinds."""

    def __init__(self, task: str, read: ReadValue | None, start: int | str) -> None:
        """`read` converts the result to its type. `start` is a part number or a position."""
        super().__init__(task, read)
        self._start, self._expected = parse_start(start)
        self._held: list[Any] | None = [] if self._start else None
        """The parts so far, until there are enough to compare with the start."""
        self._digests = [b""]
        """For each N up to the number of parts that the caller has, the digest of the first N."""

    def take(self, told: dict[str, Any] | None) -> list[StreamEvent]:
        """Returns the parts and rewinds that follow from a peer's answer."""
        self.advance(told)
        if told is None:
            # The stream has paused before the caller's position, perhaps for days.
            return self._resume(self._held) if self._held and self._expected else []
        if self._held is None:
            return self._merge(told["first"], told["parts"])
        self._held[told["first"] :] = told["parts"]
        return self._resume(self._held) if len(self._held) >= self._start else []

    def end(self, result: Any) -> list[StreamEvent]:
        """Returns the last events. A result that is not a list is the only part."""
        return [event for page in self.last_pages(result) for event in page]

    def last_pages(self, result: Any) -> Iterator[list[StreamEvent]]:
        """Yields the last events in pages that each take little time, and may be empty."""
        if not isinstance(result, list):
            result, read = [result], self._read
            self._read = lambda parts: map(read, parts)
        yield from self._pages(0, result) if self._held is None else self._resumed_pages(result)
        yield self._rewind(len(result))

    def _resume(self, parts: list[Any]) -> list[StreamEvent]:
        return [event for page in self._resumed_pages(parts) for event in page]

    def _resumed_pages(self, parts: list[Any]) -> Iterator[list[StreamEvent]]:
        self._held = None
        for count, part in enumerate(parts[: self._start], 1):
            self._digests.append(_chained(self._digests[-1], part))
            if not count % PAGE_PARTS:
                yield []
        if len(parts) < self._start or self._expected not in (b"", self._digests[-1]):
            # A digest does not tell where the difference begins.
            del self._digests[1:]
            yield [Rewind(0, self._position)]
        yield from self._pages(len(self._digests) - 1, parts)

    def _pages(self, start: int, parts: list[Any]) -> Iterator[list[StreamEvent]]:
        for first in range(start, len(parts), PAGE_PARTS):
            yield self._merge(first, parts[first : first + PAGE_PARTS])

    def _merge(self, first: int, parts: list[Any]) -> list[StreamEvent]:
        digests, number = self._digests, first
        if first >= len(digests):
            return []  # Only a faulty peer leaves a gap, and the result fills it.
        for part, known in zip(parts, digests[first + 1 : first + 1 + len(parts)], strict=False):
            if _chained(digests[number], part) != known:
                break
            number += 1
        new = parts[number - first :]
        if not new:
            return []
        events, positions = self._rewind(number), []
        for part in new:
            digests.append(_chained(digests[-1], part))
            positions.append(self._position)
        numbers = range(number, number + len(new))
        return [*events, *map(StreamPart, numbers, self._read(new), positions)]

    def _rewind(self, number: int) -> list[StreamEvent]:
        if number >= len(self._digests) - 1:
            return []
        del self._digests[number + 1 :]
        return [Rewind(number, self._position)]

    @property
    def _position(self) -> str:
        count = len(self._digests) - 1
        return f"{count}-{self._digests[-1].hex()}" if count else "0"


def _chained(before: bytes, part: Any) -> bytes:
    return hashlib.blake2b(before + _encode_plain(part), digest_size=DIGEST_BYTES).digest()
