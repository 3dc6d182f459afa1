"""Warns a program that an earlier release would have done something else.

The cases are in the table of docs/operate/upgrade.md.
"""

import warnings
from typing import Any

_shown: dict[Any, Any] = {}
"""Python's record of the warnings that it has shown, and does not repeat."""
SHOWN_LIMIT = 1024


class ChangedMeaning(UserWarning):
    """Two releases disagree about what a program has just done. The text says how to choose."""


def warn(text: str) -> None:
    """Issue a warning. It never raises, because the program may be right, and must go on."""
    if len(_shown) > SHOWN_LIMIT:
        _shown.clear()
    try:
        # The caller's own line is not known here, because answers may arrive in another thread.
        warnings.warn_explicit(text, ChangedMeaning, "<mesh>", 0, "mesh", _shown)
    except ChangedMeaning:  # Warnings are errors here.
        import logging  # A client starts faster without it.

        logging.getLogger("mesh").warning(text)
