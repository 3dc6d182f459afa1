"""Checks the keywords of a function that takes ``**options: Unpack[SomeTypedDict]``."""

from collections.abc import Callable, Collection, Iterable
from typing import Any


def check_keywords(function: Callable[..., Any], given: Iterable[str], kind: type) -> None:
    """Refuse an option that is not a key of the `TypedDict` `kind`.

    Raises:
        TypeError: There is one. The message names the closest keyword of `function`.
    """
    keys = kind.__annotations__
    for name in given:
        if name not in keys:
            import inspect

            parameters = inspect.signature(function).parameters.values()
            named = [it.name for it in parameters if it.kind is it.KEYWORD_ONLY]
            raise TypeError(f"{function.__name__}: {no_such_option(name, [*named, *keys])}")


def no_such_option(name: str, known: Collection[str]) -> str:
    """Return the text of an error that names the closest option, or else all of them."""
    from difflib import get_close_matches

    if close := get_close_matches(name, known, 1):
        return f"there is no option {name!r}: did you mean {close[0]!r}?"
    return f"there is no option {name!r}: the options are {', '.join(sorted(known))}"
