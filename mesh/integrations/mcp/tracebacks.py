"""Removes tracebacks from errors, because they tell a caller about the host."""

import re

_TRACEBACK = re.compile(r'\n(?:Traceback \(|  \+ Exception Group Traceback|  File ")')


def without_traceback(message: str) -> str:
    """Returns the error message of a task or a step without its traceback."""
    return _TRACEBACK.split(message, maxsplit=1)[0]
