"""Tells the user which package extra to install if a framework is missing or untested."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from mesh.packages.tested_releases import untested_in


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Checks the imports in a ``with`` block, which an integration runs once in a process.

    An `ImportError` gains the command that installs `extra`. An untested release is logged, because
    a program that turns Python's warnings into errors has to keep working.
    """
    try:
        yield
    except ImportError as error:
        raise ImportError(f"{error}: pip install 'stigmesh[{extra}]'", name=error.name) from error
    for each in untested_in(extra):
        logging.getLogger("mesh").warning("%s: %s", each.reason, each.remedy)
