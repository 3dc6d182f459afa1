"""Stores the serialised values of a thread so that its checkpoints share what they have in common.

LangGraph gives a checkpointer the whole conversation with every checkpoint. Here the items of a
channel that holds a list become *pieces* in an append-only list, and a value refers to spans of
them. A conversation that only grows is one span, so any checkpoint can be read without the others.
"""

from collections.abc import Iterable, Iterator
from itertools import accumulate

import msgspec

INLINE_BYTES = 2048
"""A value up to this size is not split into pieces."""
PIECE_BYTES = 256 * 1024
SHARED_BYTES = 64
"""Less than this is not worth a span of its own."""
SPANS_LIMIT = 256
"""A list whose edits have scattered it over more spans is stored anew."""
GAP_PIECES = 32
"""Spans that are at most this far apart are read together."""
OTHER = "other"
"""The list of the pieces that are not items of a channel."""

Span = tuple[str, int, int]
"""The name of a list, and the positions of a first piece and after a last one."""
Value = list[bytes | Span]
"""The parts whose concatenation is a serialised value."""

_items_of = msgspec.msgpack.Decoder(tuple[list[msgspec.Raw]]).decode


class Pieces:
    """The pieces of one thread that have been read or added.

    Attributes:
        lengths: The length of each list, including the pieces in `unsaved`.
        unsaved: The pieces that have yet to be appended, each with the name of its list.
    """

    def __init__(self, lengths: dict[str, int]) -> None:
        self.lengths = dict(lengths)
        self.unsaved: list[tuple[str, bytes]] = []
        self._known: dict[tuple[str, int], bytes] = {}
        self._positions: dict[tuple[str, bytes], int] = {}
        self._current: dict[str, list[int]] = {}
        """By list: the positions of its channel's latest value."""

    def learn(self, name: str, start: int, pieces: Iterable[bytes]) -> None:
        """Takes consecutive pieces that were read from a list."""
        for position, piece in enumerate(pieces, start):
            self._known[name, position] = piece
            self._positions.setdefault((name, piece), position)

    def missing(self, values: Iterable[Value]) -> list[Span]:
        """Returns what must be read before these values can be put together."""
        return joined((each for each in _used(values) if each not in self._known), GAP_PIECES)

    def parts(self, value: Value) -> Iterator[bytes]:
        """Yields the bytes of a value, piece by piece."""
        for part in value:
            if isinstance(part, bytes):
                yield part
            else:
                yield from (self._known[each] for each in _places([part]))

    def add(self, name: str, piece: bytes) -> int:
        """Appends a piece to a list, and returns its position."""
        position = self.lengths.get(name, 0)
        self.lengths[name] = position + 1
        self.unsaved.append((name, piece))
        self.learn(name, position, [piece])
        return position

    def extended(self, value: Value, name: str, pieces: Iterable[bytes]) -> Value:
        """Returns a value that has only spans, with new pieces at its end."""
        return [*joined([*_places(value), *((name, self.add(name, each)) for each in pieces)])]

    def follow(self, name: str, value: Value) -> None:
        """Notes a channel's latest value, which other values are likely to contain."""
        self._current[name] = [position for of, position in _places(value) if of == name]

    def of_channel(self, name: str, packed: bytes) -> Value:
        """Stores a channel's value, which was packed as the only item of a list."""
        if len(packed) <= INLINE_BYTES:
            return [packed]
        try:
            items = [bytes(each) for each in _items_of(packed)[0]]
        except msgspec.ValidationError:
            return self.of_other(packed)
        value: Value = [packed[: len(packed) - sum(map(len, items))], *self._shared(name, items)]
        self.follow(name, value)
        return value

    def of_other(self, packed: bytes, name: str = OTHER) -> Value:
        """Stores any other value. It may contain a conversation, as a subgraph's result does."""
        if len(packed) <= INLINE_BYTES:
            return [packed]
        value: Value = []
        at = 0
        while len(value) < SPANS_LIMIT and (found := self._contained(packed, at)):
            start, end, spans = found
            value += [*self._literal(name, packed[at:start]), *spans]
            at = end
        return [*value, *self._literal(name, packed[at:])]

    def take_over(self, source: "Pieces", values: list[Value]) -> None:
        """Adds the pieces of another thread that these values use, and renumbers the values."""
        moved = {
            (name, position): self.add(name, *source.parts([(name, position, position + 1)]))
            for name, position in _used(values)
        }
        for value in values:
            for index, part in enumerate(value):
                if not isinstance(part, bytes):
                    name, start, end = part
                    value[index] = (name, moved[name, start], moved[name, end - 1] + 1)

    def _literal(self, name: str, data: bytes) -> Value:
        return [data] if len(data) <= INLINE_BYTES else [*self._shared(name, [data])]

    def _shared(self, name: str, items: list[bytes]) -> list[Span]:
        pieces = [
            item[at : at + PIECE_BYTES] for item in items for at in range(0, len(item), PIECE_BYTES)
        ]
        positions: list[int] = []
        following = next(iter(self._current.get(name, ())), 0)
        for piece in pieces:
            if self._known.get((name, following)) != piece:
                is_cheaper = len(piece) < SHARED_BYTES and following == self.lengths.get(name)
                found = None if is_cheaper else self._positions.get((name, piece))
                following = self.add(name, piece) if found is None else found
            positions.append(following)
            following += 1
        spans = joined((name, each) for each in positions)
        if len(spans) > SPANS_LIMIT:
            return joined((name, self.add(name, each)) for each in pieces)
        return spans

    def _contained(self, packed: bytes, at: int) -> tuple[int, int, list[Span]] | None:
        """Finds the first bytes from `at` on that repeat the beginning of a channel's value."""
        found = []
        for name, positions in self._current.items():
            pieces = [self._known[name, each] for each in positions]
            probe = next((each for each in accumulate(pieces) if len(each) >= SHARED_BYTES), None)
            if probe is None or (start := packed.find(probe, at)) < 0:
                continue
            end, count = start, 0
            while count < len(pieces) and packed.startswith(pieces[count], end):
                end, count = end + len(pieces[count]), count + 1
            found.append((start, end, joined((name, each) for each in positions[:count])))
        return min(found, key=lambda each: (each[0], -each[1]), default=None)


def joined(places: Iterable[tuple[str, int]], gap: int = 0) -> list[Span]:
    """Returns the spans that cover these pieces in order, bridging up to `gap` others."""
    spans: list[Span] = []
    for name, position in places:
        if spans and spans[-1][0] == name and 0 <= position - spans[-1][2] <= gap:
            spans[-1] = (name, spans[-1][1], position + 1)
        else:
            spans.append((name, position, position + 1))
    return spans


def _places(value: Value) -> Iterator[tuple[str, int]]:
    for part in value:
        if not isinstance(part, bytes):
            yield from ((part[0], position) for position in range(part[1], part[2]))


def _used(values: Iterable[Value]) -> Iterator[tuple[str, int]]:
    """Yields each piece once and in order, however many of the values overlap."""
    reached: dict[str, int] = {}
    spans = {part for value in values for part in value if not isinstance(part, bytes)}
    for name, start, end in sorted(spans):
        done = reached.get(name, 0)
        yield from _places([(name, max(start, done), end)])
        reached[name] = max(done, end)
