"""Tells the user which package extra to install if a framework is missing."""

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Adds the command that installs `extra` to any `ImportError` inside a ``with`` block."""
    try:
        yield
    except ImportError as error:
        raise ImportError(f"{error}: pip install 'stigmesh[{extra}]'", name=error.name) from error
