"""Edits pdb's commands in a terminal, with a history.

`readline` cannot be used, because its read cannot be given up when the paused worker ends.
"""

import codecs
import re
import termios
import tty
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from mesh.local.workers.dev_channel import TEXT_LIMIT

HISTORY_LIMIT = 200
_KEY = re.compile(r"\x1b[\[O][0-9;]{0,8}[^0-9;]|(?!\x1b([\[O][0-9;]{0,8})?\Z).", re.DOTALL)
"""An escape sequence, or one character that does not begin an unfinished sequence."""


@contextmanager
def single_keys(descriptor: int) -> Iterator[bool]:
    """Have a terminal pass on each key without an echo. Give False if it is no terminal."""
    before = None
    with suppress(termios.error):
        before = termios.tcgetattr(descriptor)
        tty.setcbreak(descriptor, termios.TCSANOW)
    try:
        yield before is not None
    finally:
        if before is not None:
            with suppress(termios.error):
                termios.tcsetattr(descriptor, termios.TCSANOW, before)


class LineEditor:
    """Turns keys into lines, and gives `echo` what the terminal has to show."""

    def __init__(self, echo: Callable[[str], None]) -> None:
        self._echo = echo
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._history: deque[str] = deque(maxlen=HISTORY_LIMIT)
        self.clear()

    def clear(self) -> None:
        """Forget an unfinished line."""
        self._keys = self._left = self._right = ""
        self._back = 0

    def feed(self, data: bytes) -> bytes:
        """Return the lines that these keys complete.

        Raises:
            EOFError: Ctrl-D was pressed on an empty line.
        """
        self._keys += self._decoder.decode(data)
        lines = ""
        while found := _KEY.match(self._keys):
            key, self._keys = found[0], self._keys[found.end() :]
            line = self._left + self._right
            if key in "\r\n":
                self._history.extend([line] if line else [])
                self._left, self._right, self._back = "", "", 0
                self._echo("\n")
                lines += f"{line}\n"
            elif key == "\x04" and not line:
                raise EOFError
            else:
                self._show(*self._edited(key.replace("\x1bO", "\x1b[")))
        return lines.encode()

    def _edited(self, key: str) -> tuple[str, str]:
        """Return the text on each side of the cursor after a key."""
        left, right = self._left, self._right
        if step := {"\x1b[A": 1, "\x1b[B": -1}.get(key):
            self._back = min(max(self._back + step, 0), len(self._history))
            return self._history[-self._back] if self._back else "", ""
        if key.isprintable() and len(left + right) < TEXT_LIMIT:
            return left + key, right
        return {
            "\x1b[D": (left[:-1], left[-1:] + right),  # Left
            "\x1b[C": (left + right[:1], right[1:]),  # Right
            "\x1b[3~": (left, right[1:]),  # Delete
            "\x7f": (left[:-1], right),  # Backspace
            "\b": (left[:-1], right),
            "\x01": ("", left + right),  # Ctrl-A
            "\x05": (left + right, ""),  # Ctrl-E
            "\x15": ("", right),  # Ctrl-U
            "\x17": (left[: left.rstrip().rfind(" ") + 1], right),  # Ctrl-W
        }.get(key, (left, right))

    def _show(self, left: str, right: str) -> None:
        same = min(len(left), len(self._left))
        same = same if left[:same] == self._left[:same] else 0
        rest = right.ljust(len(self._left + self._right) - len(left))
        self._echo("\b" * (len(self._left) - same) + left[same:] + rest + "\b" * len(rest))
        self._left, self._right = left, right
