"""Cuts a diff or a transcript to the part that a browser gets, and says what was left out."""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from mesh.local.parsing.texts import revealed
from mesh.web.wording import counted, without_colours

LINES_LIMIT = 2000
"""How many lines are shown from the end of a transcript, and from the start of a diff."""
DIFF_CHARACTERS = 1_000_000
TAIL_CHARACTERS = 400_000
BINARY = "The file is binary."
_FILE, _BINARY_MARK = "diff --git ", "GIT binary patch"
_LFS_POINTER = "\n+oid sha256:"
_CONTENT = {"+": "added", "-": "removed"}
_ESCAPES = re.compile(r"\\\\|(?:\\[23][0-7]{2})+")
"""How git writes a backslash in a file's name, or characters beyond ASCII."""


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
    room, is_cut, binary, rest, is_hunk = DIFF_CHARACTERS, False, 0, 0, False
    for start, line in _lines_of(patch):
        if len(lines) == LINES_LIMIT or room <= 0:
            rest = patch.count("\n", start, -1) + 1
            break
        is_hunk = line.startswith("@@") or (is_hunk and not line.startswith(_FILE))
        if line == _BINARY_MARK:
            binary += 1
            lines.append(("", BINARY))
        elif not line.startswith("index "):
            is_cut, shown = len(line) > room, line[:room]
            room -= len(line)
            shown = shown if is_hunk else _ESCAPES.sub(_unescaped, shown)
            lines.append((_class_of(line, is_hunk), revealed(shown) + "…" * is_cut))
    large = patch.count(_LFS_POINTER)
    gaps = [
        f"the last {counted(rest, 'line')}" * bool(rest),
        "the end of a very long line" * is_cut,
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
        yield start, (line := patch[start : min(end, start + DIFF_CHARACTERS + 1)])
        if line == _BINARY_MARK and (end := patch.find(f"\n{_FILE}", end)) < 0:
            return
        start = end + 1


def _unescaped(found: re.Match[str]) -> str:
    try:
        return bytes(int(each, 8) for each in found[0].split("\\")[1:]).decode()
    except ValueError:  # It is an escaped backslash, or not UTF-8.
        return found[0]


def _class_of(line: str, is_hunk: bool) -> str:
    if is_hunk:
        return "muted" if line.startswith("@@") else _CONTENT.get(line[:1], "")
    if line.startswith(_FILE):
        return "file first"
    return "file" if line.startswith(("+++ ", "--- ")) else ""


def tail_of(lines: Sequence[str]) -> tuple[str, str]:
    """Return the last lines as one text, and a note that says so, or "" if nothing was cut."""
    last = without_colours("\n".join(lines[-LINES_LIMIT:]))
    if len(last) > TAIL_CHARACTERS:
        return last[-TAIL_CHARACTERS:], f"These are the last {TAIL_CHARACTERS:,} characters."
    return last, f"These are the last {LINES_LIMIT:,} lines." * (len(lines) > LINES_LIMIT)
