"""Sets that iterate in the same order in every process.

Python hashes text differently in each process, so a workflow that loops over a built-in set
would take its steps in another order after a restart. The sets that the mesh hands out are
subclasses that iterate in sorted order, and so are the sets derived from them.

A set of numbers stays a built-in set. Its order is the same everywhere already, and workflows
in mid-flight have recorded their steps in that order.
"""

import enum
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from typing import Any
from uuid import UUID

from mesh.local.record_fields import keys_of, set_field

_SCALARS = frozenset((str, int, float, bool, type(None)))
_SAME_HASHES: tuple[Any, ...] = (int.__hash__, float.__hash__, Decimal.__hash__, UUID.__hash__)
"""Hash functions that do not depend on the process, NaN aside."""
_DERIVING = (
    "copy", "union", "intersection", "difference", "symmetric_difference",
    "__or__", "__and__", "__sub__", "__xor__", "__ror__", "__rand__", "__rsub__", "__rxor__",
)  # fmt: skip
"""The methods of a set that return a new set."""


def in_order(items: Iterable[Any]) -> list[Any]:
    """Sort items of any types, in a way that depends on their values alone."""
    listed = list(items)
    listed.sort(key=None if set(map(type, listed)) in ({str}, {int}) else _sort_key)
    return listed


def _sort_key(item: Any) -> tuple[Any, ...]:
    if isinstance(item, enum.Enum):
        return (*_sort_key(item.value), type(item).__name__)
    if isinstance(item, str):
        return ("text", item)
    if isinstance(item, int | float):
        return ("number", item) if item == item else ("nan", 0)  # false for NaN
    if isinstance(item, set | frozenset):
        return ("set", sorted(map(_sort_key, item)))
    if isinstance(item, list | tuple):
        return ("list", list(map(_sort_key, item)))
    if isinstance(item, dict):
        return ("dict", sorted(map(_sort_key, item.items())))
    kind: type = type(item)
    names = keys_of(kind)
    if names is not None:
        return ("record", kind.__name__, [_sort_key(getattr(item, name, None)) for name in names])
    reveal = getattr(item, "get_secret_value", None)
    return ("other", kind.__name__, str(item if reveal is None else reveal()))


class StableSet(set[Any]):
    """A set that iterates in sorted order."""

    _to_pop: list[Any] | None = None

    def __iter__(self) -> Iterator[Any]:
        return iter(in_order(super().__iter__()))

    def __repr__(self) -> str:
        return f"{{{repr(list(self))[1:-1]}}}" if self else "set()"

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (list(self),)

    def pop(self) -> Any:
        """Remove and return an item, which is the same one in every process."""
        if not self:
            raise KeyError("pop from an empty set")
        while True:
            # Sorting once for many calls keeps a loop that empties the set from being quadratic.
            self._to_pop = self._to_pop or list(self)[::-1]
            item = self._to_pop.pop()
            if item in self:
                self.remove(item)
                return item


class StableFrozenSet(frozenset[Any]):
    """A frozen set that iterates in sorted order."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(in_order(super().__iter__()))

    def __repr__(self) -> str:
        return f"frozenset({{{repr(list(self))[1:-1]}}})" if self else "frozenset()"


def _staying(kind: type, built_in: Callable[..., Any]) -> Callable[..., Any]:
    def derive(self: Any, *others: Any) -> Any:
        derived = built_in(self, *others)
        return derived if derived is NotImplemented else kind(derived)

    return derive


for _name in _DERIVING:
    setattr(StableSet, _name, _staying(StableSet, getattr(set, _name)))
    setattr(StableFrozenSet, _name, _staying(StableFrozenSet, getattr(frozenset, _name)))


def with_stable_sets(value: Any) -> Any:
    """Replace the sets in a value that was just converted. Lists, dicts and records are changed."""
    return _stabilised(value, {})


def _stabilised(value: Any, seen: dict[int, Any]) -> Any:
    kind: type = type(value)
    if kind in _SCALARS or id(value) in seen:
        return value
    if kind in (set, frozenset):
        if value and all(map(_is_hashed_alike, value)):
            return value
        stable = StableSet if kind is set else StableFrozenSet
        return stable([_stabilised(each, seen) for each in value])
    if isinstance(value, tuple):
        items = [_stabilised(each, seen) for each in value]
        is_same = all(new is old for new, old in zip(items, value, strict=True))
        return value if is_same else getattr(kind, "_make", tuple)(items)
    seen[id(value)] = value  # a __post_init__ may have linked children to their parent
    if isinstance(value, list):
        value[:] = [_stabilised(each, seen) for each in value]
    elif isinstance(value, dict):
        value.update({key: _stabilised(each, seen) for key, each in value.items()})
    else:
        for name in keys_of(kind) or ():
            old = getattr(value, name, None)
            if (new := _stabilised(old, seen)) is not old:
                set_field(value, name, new)
    return value


def _is_hashed_alike(item: Any) -> bool:
    if isinstance(item, tuple):
        return all(map(_is_hashed_alike, item))
    return type(item).__hash__ in _SAME_HASHES and item == item  # false for NaN
