"""Keeps the former names of members that have become private, out of sight.

Earlier releases gave some internal members of the context and the clients public names. Those still
work, but editors do not offer them, and `dir` of an object does not list them.
"""

from collections.abc import Callable
from typing import Any, TypeVar

C = TypeVar("C", bound=type)


class _FormerName:
    """Reads the member under its present name, so a subclass's override applies.

    A `__getattr__` would do the same, but would slow down the reading of all other attributes.
    """

    def __init__(self, present: str) -> None:
        self._present = present

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            return getattr(owner, self._present, self)
        return getattr(instance, self._present)


def former_names(*names: str, **renamed: str) -> Callable[[C], C]:
    """Return a class decorator that makes each name stand for the same name with an underscore.

    Args:
        *names: The former names.
        **renamed: Former names whose present name is another, with that name.
    """
    present = {name: f"_{name}" for name in names} | renamed

    def visible(self: object) -> list[str]:
        return [name for name in object.__dir__(self) if name not in present]

    def decorate(cls: C) -> C:
        members = {name: _FormerName(now) for name, now in present.items()}
        for name, member in (*members.items(), ("__dir__", visible)):
            setattr(cls, name, member)
        return cls

    return decorate
