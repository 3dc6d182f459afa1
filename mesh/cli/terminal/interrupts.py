"""Ctrl-C or SIGTERM where a verb waits for work that goes on without it.

It says what goes on, and how to stop it.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

from mesh.cli.terminal.output import dir_words, say
from mesh.cli.terminal.target import url_words

INTERRUPTED = 130
TERMINATED = 143
NAMED = 5
"""So many tasks are told by their ids; others are counted."""


class _Terminated(KeyboardInterrupt):
    """SIGTERM came, as from `timeout 10 mesh call …`."""


@contextmanager
def on_interrupt(what: Callable[[], str]) -> Iterator[None]:
    """Ends the verb at Ctrl-C or SIGTERM with what goes on; a second one ends it at once.

    Args:
        what: makes the words; may ask peers.

    Raises:
        SystemExit: it was interrupted.
    """
    if threading.current_thread() is not threading.main_thread():
        yield  # Signals go to the main thread.
        return
    before = signal.signal(signal.SIGTERM, _terminate)
    try:
        yield
    except KeyboardInterrupt as end:
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, _leave)
        if sys.stderr.isatty():
            say("")  # the terminal has written ^C
        say(f"mesh: {what()}")
        raise SystemExit(TERMINATED if isinstance(end, _Terminated) else INTERRUPTED) from None
    finally:
        signal.signal(signal.SIGTERM, before)


@contextmanager
def cleaning_up_at_signals() -> Iterator[None]:
    """Lets `finally` blocks run when SIGTERM or a closed terminal would kill the process."""
    fatal = [it for it in (signal.SIGHUP, signal.SIGTERM) if signal.getsignal(it) == signal.SIG_DFL]
    received: list[int] = []

    def unwind(number: int, *_: object) -> None:
        received.append(number)
        if len(received) == 1:  # Both the terminal and its shell send SIGHUP.
            raise SystemExit(128 + number)

    for number in fatal:
        signal.signal(number, unwind)
    try:
        yield
    finally:
        for number in fatal:
            signal.signal(number, signal.SIG_DFL)
        if received:
            signal.raise_signal(received[0])


def _terminate(*_: object) -> NoReturn:
    raise _Terminated


def _leave(number: int, *_: object) -> NoReturn:
    os._exit(INTERRUPTED if number == signal.SIGINT else TERMINATED)


def one_goes_on(task: str, folder: Path | None) -> str:
    """What is said of one task."""
    there = _there(folder)
    return (
        f"task {task} goes on: `mesh task {task} --wait{there}` waits for it, "
        f"`mesh cancel {task}{there}` stops it"
    )


def many_go_on(key: str, left: int, folder: Path | None) -> str:
    """What is said of the tasks under a key that have not ended.

    Args:
        key: what their idempotency keys begin with.
        left: how many there may be, where no peer says it.
        folder: the mesh folder that was named.
    """
    from mesh.cli.terminal.local_peers import ids_under_key, unfinished_tasks
    from mesh.local.errors import NoPeer

    try:
        # The user wants to leave, and should not have to wait for all pages of a deep queue.
        page = next(unfinished_tasks(folder).pages())
        ids, is_whole = ids_under_key(page, key), page.next is None
    except NoPeer:
        ids, is_whole = [], False
    count = (len(ids) or left) if is_whole else max(len(ids), left)
    if not count:
        return "no tasks are still running"
    named = f" ({', '.join(ids[:NAMED])}{', …' if len(ids) > NAMED else ''})" if ids else ""
    tasks = "1 task goes on" if count == 1 else f"{count} tasks go on"
    return f"{tasks}{named}: `mesh cancel --key {key}{_there(folder)}` stops what has not ended"


def _there(folder: Path | None) -> str:
    return url_words() if folder is None else dir_words(folder)
