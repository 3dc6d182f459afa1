"""What verbs print: one JSON object per line for scripts, plain text for people.

Results go to stdout, progress and errors to stderr, so that a pipe carries
results only.
"""

import json
import os
import shlex
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, NoReturn

REFRESH_S = 0.1
SLOW_S = 3.0
"""How long a command may wait before it says what it is waiting for."""
LIVE_EVERY_S, LOGGED_EVERY_S = 1.0, 10.0
"""How often a long command shows its progress, on a terminal and elsewhere."""
DONE = 0
FAILED = 1
USAGE = 2
NO_PEER = 3
TIMED_OUT = 4
CONTROLS = (*range(0x20), *range(0x7F, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A))
"""Characters that move a terminal's cursor, begin its commands, or turn the text round."""
_IN_LINES = dict.fromkeys(CONTROLS, " ")
_IN_TEXTS = {control: " " for control in CONTROLS if chr(control) not in "\n\t"}
_IN_JSON = {control: f"\\u{control:04x}" for control in CONTROLS if control >= 0x7F}


def plain(text: str) -> str:
    """A text that others worded, such that it drives no terminal; it keeps its lines."""
    return text.translate(_IN_TEXTS)


def line_of(text: str) -> str:
    """The same on one line: it can forge no other."""
    return text.translate(_IN_LINES)


def json_text(value: Any, indent: int | None = None) -> str:
    """A value as JSON; numbers that it has no word for are texts: "NaN", "Infinity".

    All control characters are escaped, so the text is safe on a terminal and means the same.
    """
    try:
        text = json.dumps(value, indent=indent, ensure_ascii=False, default=str, allow_nan=False)
    except ValueError:
        from mesh.local.values.json_values import json_ready

        text = json.dumps(json_ready(value), indent=indent, ensure_ascii=False, default=str)
    return text if text.isascii() and "\x7f" not in text else text.translate(_IN_JSON)


def print_line(text: str) -> None:
    """A line with words of others, at once. On a terminal its control characters are spaces."""
    print(line_of(text) if sys.stdout.isatty() else text, flush=True)


def print_json(value: Any) -> None:
    """One object, on one line, at once."""
    sys.stdout.write(json_text(value) + "\n")
    sys.stdout.flush()


def print_value(value: Any) -> None:
    """A result as people read it: text as it is, everything else as indented JSON.

    A pipe gets all of it; on a terminal control characters are spaces.
    """
    text = value if isinstance(value, str) else json_text(value, indent=2)
    print(plain(text) if sys.stdout.isatty() else text)


def discard_output() -> None:
    """Drop what stdout cannot take, so that Python does not fail to write it again at the exit."""
    try:
        sys.stdout.flush()
    except OSError:
        with Path(os.devnull).open("wb") as nowhere:
            os.dup2(nowhere.fileno(), sys.stdout.fileno())


def say(text: str) -> None:
    """A line of progress, on stderr."""
    print(plain(text), file=sys.stderr, flush=True)


@contextmanager
def say_if_slow(text: str) -> Iterator[None]:
    """Print a line of progress once, if the block has not ended after `SLOW_S`."""
    timer = threading.Timer(SLOW_S, say, [text])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


@contextmanager
def showing_progress() -> Iterator[Callable[[str], None]]:
    """Yield a function that takes the latest progress of a block, and show that on stderr.

    A terminal gets one line that changes, and anything else a line now and then. A block that ends
    soon shows nothing.
    """
    is_live, latest, ended = sys.stderr.isatty(), [""], threading.Event()
    began = time.monotonic()

    def show() -> None:
        is_shown = False
        while not ended.wait(LIVE_EVERY_S if is_live else LOGGED_EVERY_S):
            text = f"{time.monotonic() - began:.0f} s: {line_of(latest[0])}"
            if latest[0] and is_live:
                sys.stderr.write(f"\r\x1b[K{text[: shutil.get_terminal_size().columns - 1]}\r")
                sys.stderr.flush()
                is_shown = True
            elif latest[0]:
                say(text)
        if is_shown:
            sys.stderr.write("\x1b[K")
            sys.stderr.flush()

    thread = threading.Thread(target=show, daemon=True)
    thread.start()
    try:
        yield partial(latest.__setitem__, 0)
    finally:
        ended.set()
        thread.join()


def dir_words(folder: Path) -> str:
    """What a command to copy has to say of its folder, as a shell takes it."""
    here = folder.absolute() == Path(".mesh").absolute()
    return "" if here else f" --dir {shlex.quote(str(folder))}"


def fail(text: str, status: int = FAILED) -> NoReturn:
    """Says what failed, why, and what to try, and ends the process."""
    say(f"mesh: {text}")
    raise SystemExit(status)


def fail_refused(kind: str, text: str, status: int = FAILED) -> NoReturn:
    """Ends the process for a refusal. One that passes with time has the status of a timeout."""
    if kind == "Unavailable":
        advice = "`mesh partitions` shows which have no leader, and `mesh doctor` what to do"
        fail(f"{text}\n{advice}", TIMED_OUT)
    fail(text, status)


def print_table(rows: list[dict[str, Any]], columns: list[str]) -> None:
    """Rows in columns as wide as they need."""
    cells = [[_cell(row.get(column)) for column in columns] for row in rows]
    widths = [
        max([len(column), *(len(line[index]) for line in cells)])
        for index, column in enumerate(columns)
    ]
    heading = [line_of(column.upper()) for column in columns]
    for line in [heading, *cells]:
        print(
            "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        )


def _cell(value: Any) -> str:
    return "" if value is None else line_of(str(value))


class Progress:
    """Counts what is done, on stderr; silent where stderr is not a terminal."""

    def __init__(self, what: str, total: int | None = None) -> None:
        """Says what is counted, and how many there will be where that is known."""
        self._what = what
        self._total = total
        self._done = 0
        self._shown_at = 0.0
        self._begin = time.monotonic()
        self._live = sys.stderr.isatty()

    def __enter__(self) -> "Progress":
        """Begins."""
        return self

    def advance(self, failed: int = 0, count: int = 1) -> None:
        """Counts `count` more as done, and shows the total at most ten times a second."""
        self._done += count
        now = time.monotonic()
        if self._live and now - self._shown_at >= REFRESH_S:
            self._shown_at = now
            self._show(failed)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Clears the line."""
        self.clear()

    def clear(self) -> None:
        """Makes room for another line; the next `advance` shows progress again."""
        if self._live:
            sys.stderr.write("\r\x1b[K")
            sys.stderr.flush()

    def _show(self, failed: int) -> None:
        rate = self._done / max(1e-9, time.monotonic() - self._begin)
        speed = f"{rate:.0f}" if rate >= 10 else f"{rate:.1f}"
        total = f" of {self._total}" if self._total is not None else ""
        trouble = f", {failed} failed" if failed else ""
        sys.stderr.write(f"\r\x1b[K{self._done}{total} {self._what}, {speed}/s{trouble}")
        sys.stderr.flush()
