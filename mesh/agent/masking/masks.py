"""Finds confidential texts in other texts, and replaces them by their masks.

A caller chooses how many sensitive values its input has, and all handlers of a worker share one
interpreter. So a search takes time in proportion to the text, however many values there are.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import takewhile
from operator import eq
from typing import Generic, TypeVar

T = TypeVar("T")
Span = tuple[int, int, str]
"""Where a confidential text starts and ends, in bytes, and its mask."""

FEW = 256
"""Up to this many needles are searched for one by one, which is faster than using the index."""
HEAD_BYTES = 6
EFFORT_LEAST, EFFORT_PER_BYTE, LOOKUP_EFFORT = 16 * 1024 * 1024, 1024, 128
"""Bound the bytes that one search hashes. Whatever is left of the text then counts as a match."""
NEEDLE_BYTES = 400
"""About how much memory a needle takes besides its text."""
WORD_BYTES = 3
"""A text up to this length is masked only where it is a whole word or number."""
LONG_BYTES, EDGE_BYTES = 256, 32
"""A long text is also recognised by either end, because it may have been shortened."""


class Needles(Generic[T]):
    """Byte strings to search for, each with a label. Any thread may add and search."""

    def __init__(self) -> None:
        self.labels: dict[bytes, T] = {}
        self._heads: dict[int, dict[bytes, dict[int, T]]] = {}
        """The lengths of the needles that start alike, by the length of that start."""

    def add(self, needle: bytes, label: T) -> None:
        """Adds a needle, which must not be empty."""
        self.labels[needle] = label
        head = needle[:HEAD_BYTES]
        self._heads.setdefault(len(head), {}).setdefault(head, {})[len(needle)] = label

    def find(self, data: bytes) -> Iterator[tuple[int, int, T]]:
        """Yields the start, the end and the label of each match, in no particular order."""
        if len(self.labels) > FEW:
            yield from self._find_by_heads(data)
            return
        for needle, label in self.labels.copy().items():
            at = data.find(needle)
            while at >= 0:
                yield at, at + len(needle), label
                at = data.find(needle, at + len(needle))

    def _find_by_heads(self, data: bytes) -> Iterator[tuple[int, int, T]]:
        for width, heads in self._heads.copy().items():
            effort = EFFORT_LEAST + EFFORT_PER_BYTE * len(data)
            for at in range(len(data) - width + 1):
                if (lengths := heads.get(data[at : at + width])) is None:
                    continue
                for length, label in lengths.copy().items():
                    piece = data[at : at + length]
                    if piece in self.labels:
                        yield at, at + len(piece), self.labels[piece]
                    effort -= len(piece) + LOOKUP_EFFORT
                    if effort < 0:
                        yield at, len(data), label
                        break
                if effort < 0:
                    break


class Masks:
    """Confidential texts, each with the mask that stands for it. `size` estimates their memory."""

    def __init__(self) -> None:
        self.size = 0
        self._masked = Needles[str]()
        self._guarded = Needles[str]()
        self._edges = Needles[tuple[bytes, str]]()

    def add(self, texts: Iterable[str], mask: str, *, is_guarded: bool) -> None:
        """Adds the spellings of one value. `found_in` reports only those that are guarded."""
        # A mask stands for itself, so masking twice does not find "password" in its own mask.
        self._masked.add(encoded(mask), mask)
        for data in map(encoded, texts):
            self.size += len(data) + NEEDLE_BYTES
            self._masked.add(data, mask)
            if is_guarded:
                self._guarded.add(data, mask)
            if len(data) > LONG_BYTES:
                self._edges.add(data[:EDGE_BYTES], (data, mask))
                self._edges.add(data[-EDGE_BYTES:], (data, mask))

    def has(self, text: str) -> bool:
        """Returns whether this text is masked."""
        return encoded(text) in self._masked.labels

    def found_in(self, data: bytes, but: re.Pattern[bytes] | None = None) -> str:
        """Returns the mask of a guarded text in the data that does not match `but`, or ""."""
        for start, end, mask in self._guarded.find(data):
            # A masked text is harmless, even if the secret "postgres" has the name "postgres".
            own = encoded(mask)
            is_masked = own in data[max(0, end - len(own)) : start + len(own)]
            if not is_masked and not (but and but.fullmatch(data, start, end)):
                return mask
        return ""

    def spans(self, data: bytes) -> Iterator[Span]:
        """Yields the places to mask, which may overlap."""
        for start, end, mask in self._masked.find(data):
            is_inside_word = data[start - 1 : start].isalnum() or data[end : end + 1].isalnum()
            if end - start > WORD_BYTES or not is_inside_word:
                yield start, end, mask
        covered = 0
        for start, end, (whole, mask) in sorted(self._edges.find(data), key=lambda each: each[0]):
            if end > covered:
                before = data[max(covered, end - len(whole)) : end]
                behind = _shared(reversed(before), reversed(whole))
                covered = max(end, start + _shared(memoryview(data)[start:], whole))
                yield min(start, end - behind), covered, mask


def _shared(one: Iterable[int], other: Iterable[int]) -> int:
    """Returns the length of the common prefix."""
    return sum(takewhile(bool, map(eq, one, other)))


def encoded(text: str) -> bytes:
    """Returns a text as it is searched."""
    return text.encode(errors="backslashreplace")


def masked(text: str, masks: Iterable[Masks]) -> str:
    """Returns a text with masks in place of confidential ones. Overlapping ones share a mask."""
    data = encoded(text)
    shown = masked_bytes(data, masks)
    return text if shown is data else shown.decode(errors="ignore")


def masked_bytes(data: bytes, masks: Iterable[Masks]) -> bytes:
    """Does the same for bytes, which need not be text."""
    spans = [span for each in masks for span in each.spans(data)]
    if not spans:
        return data
    pieces, done = [], 0
    for start, end, mask in sorted(spans, key=lambda span: (span[0], -span[1])):
        if start >= done:
            pieces += [data[done:start], encoded(mask)]
        done = max(done, end)
    return b"".join(pieces) + data[done:]
