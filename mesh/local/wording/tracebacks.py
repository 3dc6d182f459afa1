"""Removes tracebacks from errors, because they tell a caller about the host and about the steps."""

import re

_TRACEBACK = re.compile(
    r'(?:^|\n)(?:Traceback \(|  \+ Exception Group Traceback|  File "|\[\.\.\.\]\n)'
)
"""Matches the start of a traceback. It also matches the cut in a long error, which may have removed
that start."""
_CHAINED = re.compile(r"\n\n(?:The above exception was|During handling of the above exception)")


def without_traceback(message: str) -> str:
    """Returns the error message of a task or a step without its traceback."""
    text = _TRACEBACK.split(message, maxsplit=1)[0]
    # A cause that was never raised has no frames, so nothing marks where it begins.
    return text.partition("\n")[0] if _CHAINED.search(text) else text
