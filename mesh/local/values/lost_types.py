"""Finds the parts of a value that lose their type, because no annotation declares it.

Such a part comes back as plain data, so an enum there becomes its value. In a run without
`Rule.TYPED_VALUES`, decimals, dates and integer keys are among them.
"""

import enum
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice, starmap
from numbers import Integral, Real
from typing import Any, NamedTuple

from mesh.local.record_fields import keys_of
from mesh.local.values.kept_types import CODES, KEEPS_TYPES
from mesh.local.values.shapes import Shape

_SCALARS = frozenset((str, int, float, bool, type(None)))
_BECOME_TEXT = tuple(CODES)
LOST_LIMIT = 256
"""The most parts with a lost type that are looked for in one value."""
KEY_LIMIT, DEPTH_LIMIT = 64, 12
"""How much of its path a lost type keeps: characters of a key, and levels."""

Path = tuple[str | int | None, ...]
"""The keys and indexes that lead to a part of a value. A final None stands for a dict's keys."""


class LostType(NamedTuple):
    """A part of a value that comes back as another type.

    Attributes:
        part: Its type and place, in words.
        annotation: An annotation that would keep its type.
        misleads: Code may compute or compare with what comes back, and get no error. That holds for
            numbers, dates and keys that become text, and for enums that differ from their values.
    """

    part: str
    annotation: str
    path: Path
    misleads: bool

    def is_open_in(self, shape: Shape) -> bool:
        """Returns whether a declared type leaves this part undeclared, or may do so."""
        if len(self.path) > DEPTH_LIMIT:
            return True
        for each in self.path:
            if each is None:
                shape = shape.keys
            else:
                shape = shape.item(each) if isinstance(each, int) else shape.value(each)
        return _is_open(shape)


def undeclared_in(value: Any, shape: Shape) -> Iterable[LostType]:
    """Returns the first part of a value that will lose its type, and further ones that mislead.

    What comes back equal is left out, apart from enums. So is the tuple of ``return a, b``.
    """
    if type(value) in _SCALARS:
        return ()
    parts = enumerate(_undeclared(value, shape, ()))
    wanted = (each for at, each in parts if each[-1] or not at)
    return starmap(_lost, islice(wanted, LOST_LIMIT))


def _undeclared(value: Any, shape: Shape, path: Path) -> Iterator[tuple[str, str, Path, bool]]:
    kind: type = type(value)
    if hasattr(kind, "__mesh_is_text__"):
        return
    is_enum = isinstance(value, enum.Enum)
    if _is_open(shape) and (is_enum or not _stays_equal(value)) and (path or kind is not tuple):
        misleads = value != value.value if is_enum else isinstance(value, _BECOME_TEXT)
        yield kind.__name__, kind.__name__, path, misleads
    if getattr(kind, "__pydantic_root_model__", False):
        yield from _undeclared(value.root, shape, path)
    elif isinstance(value, Mapping):
        has_lost_key = False
        for key, each in value.items():
            if not (_stays_key(key) or has_lost_key) and _is_open(shape.keys):
                has_lost_key, name = True, type(key).__name__
                yield f"{name} keys", f"dict[{name}, …]", (*path, None), True
            if type(each) not in _SCALARS:
                name = key[:KEY_LIMIT] if type(key) is str else ""
                yield from _undeclared(each, shape.value(key), (*path, name))
    elif isinstance(value, list | tuple | set | frozenset):
        for index, each in enumerate(value):
            if type(each) not in _SCALARS:
                yield from _undeclared(each, shape.item(index), (*path, index))
    elif not is_enum:
        for name, key in (keys_of(kind) or {}).items():
            if type(each := getattr(value, name, None)) not in _SCALARS:
                yield from _undeclared(each, shape.value(key), (*path, key))


def _lost(what: str, annotation: str, path: Path, misleads: bool) -> LostType:
    path = path[: DEPTH_LIMIT + 1]
    place, around = "$", "{}"
    for each in path:
        if isinstance(each, int):
            place, around = f"{place}[*]", around.format("list[{}]")
        elif each is not None and each.isidentifier():
            place, around = f"{place}.{each}", f"{each}: {{}}"
        elif each is not None:  # Other keys than names are likely to be somebody's data.
            place, around = f"{place}.*", around.format("dict[…, {}]")
    return LostType(f"the {what} at `{place}`", around.format(annotation), path, misleads)


def _is_open(shape: Shape) -> bool:
    return not shape.kinds or object in shape.kinds


def _stays_equal(value: Any) -> bool:
    if isinstance(value, _BECOME_TEXT):
        return KEEPS_TYPES.get()
    return isinstance(value, str | Real | list | Mapping | None) or type(value).__name__ == "bool"


def _stays_key(key: Any) -> bool:
    is_kept = isinstance(key, (Integral, *_BECOME_TEXT)) and KEEPS_TYPES.get()
    return is_kept or isinstance(key, str)
