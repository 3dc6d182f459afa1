"""What to install, where a framework is missing."""

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """An import that fails within it says which extra brings the package, in a fitting version."""
    try:
        yield
    except ImportError as error:
        raise ImportError(f"{error}: pip install 'stigmesh[{extra}]'", name=error.name) from error
