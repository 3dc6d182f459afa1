"""Keeps the former names of members that have become private, out of sight.

Earlier releases gave some internal members of the context and the clients public names. Those still
work, but editors do not offer them, and `dir` of an object does not list them.

The internal members of the context and the clients begin with an underscore, because editors read
the source and cannot be told otherwise. The plain Python prompt and `pdb` complete from the class,
so they still offer the former names. The mesh's own calls use the former names, so a program's
overrides and patches still apply.
"""

from collections.abc import Callable
from typing import Any, TypeVar

C = TypeVar("C", bound=type)


class _Alias:
    """Reads, assigns and deletes a member under its other name.

    A `__getattr__` would do the same, but would slow down the reading of all other attributes.
    """

    def __init__(self, other: str) -> None:
        self._other = other

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            return getattr(owner, self._other, self)
        return getattr(instance, self._other)

    def __set__(self, instance: object, value: Any) -> None:
        setattr(instance, self._other, value)

    def __delete__(self, instance: object) -> None:
        delattr(instance, self._other)


def former_names(*names: str, **renamed: str) -> Callable[[C], C]:
    """Return a class decorator that makes each name stand for the same name with an underscore.

    A method or a property moves to its former name, and the present one becomes the alias. So the
    mesh's own calls reach a program's override or patch of the former name, as they used to.

    Args:
        *names: The former names.
        **renamed: Former names whose present name is another, with that name.
    """
    present = {name: f"_{name}" for name in names} | renamed

    def visible(self: object) -> list[str]:
        return [name for name in object.__dir__(self) if name not in present]

    def decorate(cls: C) -> C:
        members: dict[str, Any] = {}
        for name, now in present.items():
            if hasattr(cls, now):
                members |= {name: getattr(cls, now), now: _Alias(name)}
            else:
                members[name] = _Alias(now)
        for name, member in (*members.items(), ("__dir__", visible)):
            setattr(cls, name, member)
        return cls

    return decorate
