"""The part of a diff or a transcript that a browser gets, and what that part leaves out."""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from mesh.web.wording import counted

LINES_LIMIT = 2000
"""How many lines are shown from the end of a transcript, and from the start of a diff."""
LINE_CHARACTERS = 500
TAIL_CHARACTERS = 400_000
BINARY = "The file is binary."
_FILE, _BINARY_MARK = "diff --git ", "GIT binary patch"
_LFS_POINTER = "\n+oid sha256:"
_CONTENT = {"+": "added", "-": "removed"}
_UNSEEN = re.compile(r"[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]|\r(?!$)")
"""Characters that a browser does not draw, or that reorder the code around them."""


class DiffExcerpt(NamedTuple):
    """The beginning of a diff.

    Attributes:
        lines: The class and the text of each line.
        files: How many files the whole diff changes.
        omitted: A sentence that says what is not shown, or "" if everything is.
    """

    lines: Sequence[tuple[str, str]] = ()
    files: int = 0
    omitted: str = ""


def diff_excerpt(patch: str) -> DiffExcerpt:
    """Return the first lines of a patch, without ids and the encoded contents of binary files."""
    lines: list[tuple[str, str]] = []
    long, binary, rest, is_hunk = 0, 0, 0, False
    for start, line in _lines_of(patch):
        if len(lines) == LINES_LIMIT:
            rest = patch.count("\n", start, -1) + 1
            break
        is_hunk = line.startswith("@@") or (is_hunk and not line.startswith(_FILE))
        if line == _BINARY_MARK:
            binary += 1
            lines.append(("", BINARY))
        elif not line.startswith("index "):
            long += (is_long := len(line) > LINE_CHARACTERS)
            seen = _UNSEEN.sub(lambda it: f"<U+{ord(it[0]):04X}>", line[:LINE_CHARACTERS])
            lines.append((_class_of(line, is_hunk), seen + "…" * is_long))
    large = patch.count(_LFS_POINTER)
    gaps = [
        f"the last {counted(rest, 'line')}" * bool(rest),
        f"the end of {counted(long, 'long line')}" * bool(long),
        f"the contents of {counted(binary, 'binary file')}" * bool(binary),
        f"the contents of {counted(large, 'LFS file')}" * bool(large),
    ]
    omitted = f"This page leaves out {', and '.join(filter(None, gaps))}." * any(gaps)
    return DiffExcerpt(lines, patch.count(f"\n{_FILE}") + patch.startswith(_FILE), omitted)


def _lines_of(patch: str) -> Iterator[tuple[int, str]]:
    """Yield each line's position and beginning, and skip what follows the mark of a binary file."""
    start = 0
    while start < len(patch):
        end = found if (found := patch.find("\n", start)) >= 0 else len(patch)
        yield start, (line := patch[start : min(end, start + LINE_CHARACTERS + 1)])
        if line == _BINARY_MARK and (end := patch.find(f"\n{_FILE}", end)) < 0:
            return
        start = end + 1


def _class_of(line: str, is_hunk: bool) -> str:
    if is_hunk:
        return "muted" if line.startswith("@@") else _CONTENT.get(line[:1], "")
    if line.startswith(_FILE):
        return "file first"
    return "file" if line.startswith(("+++ ", "--- ")) else ""


def tail_of(lines: Sequence[str]) -> tuple[str, str]:
    """Return the end of some lines, and a sentence that says so, or "" if that is all of them."""
    last = "\n".join(lines[-LINES_LIMIT:])
    if len(last) > TAIL_CHARACTERS:
        return last[-TAIL_CHARACTERS:], f"These are the last {TAIL_CHARACTERS:,} characters."
    return last, f"These are the last {LINES_LIMIT:,} lines." * (len(lines) > LINES_LIMIT)
