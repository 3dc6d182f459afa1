"""Finds the internals of another library, checks their shape, and wraps its functions.

Each library that we patch has one module that declares all that we need of it. Importing that
module makes every check and changes nothing, so an unsupported release fails before it is patched.
"""

import inspect
from collections.abc import Callable
from functools import wraps
from pkgutil import resolve_name
from typing import Any, NamedTuple

Function = Callable[..., Any]


class UnsupportedRelease(ImportError):
    """The installed release of a library lacks something that the mesh relies on."""


class Patch(NamedTuple):
    """A function of a library that has been checked, by its module or class and its name."""

    owner: Any
    name: str

    def apply(self, wrapper: Callable[[Function], Function]) -> None:
        """Replaces the function with what `wrapper` makes of it."""
        original = getattr(self.owner, self.name)
        setattr(self.owner, self.name, wraps(original)(wrapper(original)))


class Library(NamedTuple):
    """An installed distribution. Its methods raise `UnsupportedRelease` if a check fails."""

    name: str

    def find(self, path: str, parameters: str | None = None) -> Any:
        """Returns the object at a path such as ``package.module:Class.method``.

        Args:
            path: Where the object is.
            parameters: The names of a function's parameters, separated by spaces. A last ``...``
                allows any others, and any order.
        """
        try:
            found = resolve_name(path)
        except (ImportError, AttributeError) as error:
            raise self._unsupported(f"{path} is missing ({error})") from error
        if parameters is not None:
            actual = inspect.signature(found).parameters
            # A tracing library may have hidden the signature behind `*args, **kwargs`.
            is_hidden = any(each.kind is each.VAR_POSITIONAL for each in actual.values())
            names = parameters.split()
            fits = actual.keys() >= set(names[:-1]) if "..." in names else list(actual) == names
            if not (fits or is_hidden):
                raise self._unsupported(
                    f"{path} takes ({', '.join(actual)}) instead of ({', '.join(names)})"
                )
        return found

    def patch(self, path: str, parameters: str) -> Patch:
        """Checks a function as `find` does, and returns the means to wrap it."""
        self.find(path, parameters)
        module, _, inner = path.partition(":")
        owner, _, name = inner.rpartition(".")
        return Patch(resolve_name(f"{module}:{owner}"), name)

    def expect_attributes(self, path: str, names: str) -> None:
        """Checks that a class declares these attributes, or that its methods use them."""
        known: set[str] = set()
        for base in self.find(path).__mro__:
            known.update(vars(base), getattr(base, "__annotations__", ()))
            for method in filter(inspect.isfunction, vars(base).values()):
                code = getattr(inspect.unwrap(method), "__code__", method.__code__)
                known.update(code.co_names)
        if missing := [name for name in names.split() if name not in known]:
            raise self._unsupported(f"{path} has no {', '.join(missing)}")

    def _unsupported(self, reason: str) -> ImportError:
        from importlib.metadata import PackageNotFoundError, version  # This import is slow.

        try:
            release = version(self.name)
        except PackageNotFoundError:
            return ImportError(f"{self.name} is not installed")
        return UnsupportedRelease(
            f"stigmesh does not work with {self.name} {release}, because {reason}. Upgrade "
            f"stigmesh, or install a release of {self.name} that it supports"
        )
