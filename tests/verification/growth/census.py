"""Counts the items of every container that can be reached from some objects.

Nothing is listed by hand. A container is named after the attribute that leads to it, such as
`Gossip._members`, and one inside another gets brackets, such as `Gossip._members[]`. Containers of
one name are added up. Instances are counted by class, which also finds a linked list.
"""

import gc
from collections import Counter, deque
from contextlib import suppress
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType

CONTAINERS = (dict, list, set, frozenset, tuple, deque)
TEXTS = (bytes, bytearray, str)
IGNORED = (type, ModuleType, CodeType, BuiltinFunctionType, int, float, type(None))
TEXT_BYTES = 64
"""A text counts as one item for each so many bytes, so that a growing buffer is found too."""


def count_items(roots, outside=()):
    """Return the items by name. The walk does not enter instances of the classes in `outside`."""
    counts, seen, ignored = Counter(), set(), (*IGNORED, *outside)
    waiting = deque((name, root) for name, root in roots)
    while waiting:
        name, each = waiting.popleft()
        kind = type(each)
        if id(each) in seen or issubclass(kind, ignored):
            continue
        seen.add(id(each))
        if issubclass(kind, TEXTS):
            counts[f"{name} (text)"] += len(each) // TEXT_BYTES
        elif issubclass(kind, CONTAINERS) and not hasattr(kind, "_fields"):
            counts[name] += len(each)
            items = [*each.keys(), *each.values()] if issubclass(kind, dict) else list(each)
            inner = name if name.endswith("[][]") else f"{name}[]"
            waiting.extend((inner, item) for item in items)
        else:
            counts[kind.__qualname__] += 1
            waiting.extend(_attributes(each))
    return +counts


def _attributes(instance):
    kind = type(instance)
    if kind is FunctionType:  # Its globals would lead to the whole interpreter.
        return [(instance.__qualname__, cell) for cell in instance.__closure__ or ()]
    slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ())]
    names = [*slots, *getattr(kind, "_fields", ())]
    fields = {name: getattr(instance, name, None) for name in names if not name.startswith("__")}
    with suppress(AttributeError, TypeError):
        fields |= object.__getattribute__(instance, "__dict__")
    if not fields:
        return [(f"{kind.__qualname__}.*", each) for each in gc.get_referents(instance)]
    return [(f"{kind.__qualname__}.{name}", value) for name, value in fields.items()]
