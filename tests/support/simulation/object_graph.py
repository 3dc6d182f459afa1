"""Finds the places in a graph of objects at which some peers are mentioned."""

import enum
import re
import types
from collections import defaultdict, deque
from functools import partial

import msgspec

from protocols.identity import text_id

PREFIX = 8
"""An id is recognised by this many of its first bytes or characters, because ids get shortened."""
NAME = re.compile(rb"peer-\d+")
OPAQUE = (type, types.ModuleType, enum.Enum, int, float, type(None))


def parts_of(value):
    """Yield what an object refers to, each with the step that leads there."""
    if isinstance(value, dict | types.MappingProxyType):
        for key, item in value.items():
            yield "", key
            yield "", item
    elif isinstance(value, list | tuple | set | frozenset | deque):
        yield from (("", item) for item in value)
    elif isinstance(value, types.MethodType):
        yield "", value.__self__
    elif isinstance(value, types.FunctionType):
        yield from (("", cell.cell_contents) for cell in value.__closure__ or ())
    elif isinstance(value, partial):
        yield "", (value.func, value.args, value.keywords)
    else:
        slots = [name for kind in type(value).__mro__ for name in vars(kind).get("__slots__", ())]
        for name in (*slots, *getattr(value, "__dict__", ())):
            yield f"{type(value).__name__}.{name}", getattr(value, name, None)


def texts_in(root, skipped=()):
    """Yield every string in a graph as bytes, with the attributes on the shortest way to it."""
    seen = {id(each): each for each in skipped}
    queue = deque([((), root)])
    while queue:
        path, value = queue.popleft()
        if isinstance(value, str):
            yield path, value.encode()
        elif isinstance(value, bytes | bytearray | memoryview | msgspec.Raw):
            yield path, bytes(value)
        elif not isinstance(value, OPAQUE) and id(value) not in seen:
            seen[id(value)] = value
            queue.extend(((*path, step) if step else path, part) for step, part in parts_of(value))


def mentions(texts, peers):
    """Return the names of the peers whose id or name occurs in the texts, by each text's place."""
    names = {peer.name.encode() for peer in peers}
    by_prefix = {peer.peer[:PREFIX]: peer.name for peer in peers}
    by_prefix |= {text_id(peer.peer)[:PREFIX].encode(): peer.name for peer in peers}
    by_prefix |= {peer.peer.hex()[:PREFIX].encode(): peer.name for peer in peers}
    found = defaultdict(set)
    for place, text in texts:
        pieces = (text[start : start + PREFIX] for start in range(len(text) - PREFIX + 1))
        named = {by_prefix[piece] for piece in pieces if piece in by_prefix}
        named |= {name.decode() for name in NAME.findall(text) if name in names}
        if named:
            found[place] |= named
    return dict(found)
