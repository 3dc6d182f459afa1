"""Notices changes in the parts of a context that cannot be recorded.

Those are a library's objects, and data beyond the limit of a snapshot. The *outline* of such a part
is a flat list of the values in it, which can be compared but not turned back into objects.
"""

import array
import asyncio
import io
import itertools
import queue
import random
import sys
import threading
import zlib
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from enum import Enum
from operator import length_hint
from types import GeneratorType
from typing import Any

from mesh.integrations.durable.attributes import attributes_of
from mesh.integrations.durable.contexts.objects import (
    CONTAINERS,
    PLAIN,
    Objects,
    is_service,
    unrecorded_of,
)

BYTES_PER_VALUE = 256
"""How many bytes of a buffer take about as long to read as one value."""


class Outliner:
    """Outlines several parts, and enters each object once, unless it is among the ids `known`.

    Attributes:
        cost: the number of values that it has read.
    """

    def __init__(self, objects: Objects, known: Container[int]) -> None:
        self._objects, self._known, self._seen = objects, known, set[int]()
        self.cost = 0

    def outline(self, value: Any) -> list[Any]:
        """Returns the outline of a part, which is empty if it has nothing to compare."""
        outline: list[Any] = []
        entered, seen, shared = [value], self._seen, self._objects.shared
        for holder in entered:
            if (parts := self._parts(holder)) is None:
                continue
            outline.append(len(parts))
            if PLAIN.issuperset(map(type, parts)):
                outline += parts
                continue
            for each in parts:
                if type(each) in PLAIN or self._is_immutable(each):
                    outline.append(each)
                elif id(each) in seen or id(each) in self._known or id(each) in shared:
                    outline.append(id(each))
                else:
                    seen.add(id(each))
                    entered.append(each)
        self.cost += len(outline)
        return outline

    def _is_immutable(self, value: Any) -> bool:
        kind: Any = type(value)
        if issubclass(kind, CONTAINERS) or self._objects.is_data(kind):
            return False
        return issubclass(kind, Enum) or kind.__hash__ not in (None, object.__hash__)

    def _parts(self, value: Any) -> list[Any] | None:
        if (content := self._objects.content_of(value)) is not None:
            return content if isinstance(content, list) else [*content, *content.values()]
        if self._is_immutable(value):
            return None
        with suppress(Exception):  # It may be closed, or be a proxy that runs its own code.
            if (buffer := _buffer_of(value)) is not None:
                self.cost += memoryview(buffer).nbytes // BYTES_PER_VALUE
                return [zlib.crc32(buffer)]
            if read := _reader_of(value):
                return read(value)
            if type(value).__module__.partition(".")[0] == "pandas" and hasattr(value, "iloc"):
                rows = sys.modules["pandas"].util.hash_pandas_object(value).to_numpy()
                self.cost += BYTES_PER_VALUE + len(rows)
                return [zlib.crc32(rows), *map(str, getattr(value, "columns", ()))]
            return None if is_service(value) else [*_attributes(value)]
        return None


def _buffer_of(value: Any) -> Any:
    kind = type(value)
    if kind in (bytearray, array.array):
        return value
    if kind is io.BytesIO:
        return value.getvalue()
    if kind is io.StringIO:
        return value.getvalue().encode(errors="replace")
    is_array = (kind.__module__, kind.__name__) == ("numpy", "ndarray")
    return value.ravel().view("u1") if is_array else None


def _generator(value: Any) -> list[Any]:
    frame = value.gi_frame
    return [frame.f_lasti, *frame.f_locals.values()] if frame else []


_ITERATORS = tuple(type(iter(each)) for each in ([0], (0,), {0}, {0: 0}, range(1)))
_READERS: dict[Any, Callable[[Any], list[Any]]] = {
    random.Random: lambda value: [hash(value.getstate())],
    itertools.count: lambda value: [repr(value)],
    (asyncio.Queue, queue.Queue, queue.SimpleQueue): lambda value: [value.qsize()],
    (asyncio.Event, threading.Event): lambda value: [value.is_set()],
    asyncio.Task: lambda value: [],
    asyncio.Future: lambda value: [value.done()],
    GeneratorType: _generator,
    _ITERATORS: lambda value: [length_hint(value)],
}


def _reader_of(value: Any) -> Callable[[Any], list[Any]] | None:
    return next((read for kind, read in _READERS.items() if issubclass(type(value), kind)), None)


def _attributes(value: Any) -> Iterator[Any]:
    """Yields the names and values of a library's object, without what it may fill in lazily."""
    left_out = unrecorded_of(value)
    for name, each in attributes_of(value):
        if each is None or name in left_out or "cache" in name:
            continue
        if issubclass(type(each), CONTAINERS) or not (name.startswith("_") or is_service(each)):
            yield from (name, each)
