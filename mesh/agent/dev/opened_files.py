"""Reports which files the agents read, list and write, as Python's audit events name them.

The events come before the operation, so the command hears of a write before it can see one. What a
C library or another process opens raises no event.

`mesh dev` watches a file once the load or a handler has opened it for reading. It also watches a
missing file that a load has tried to read, the target of a link, and a folder that a load has
listed. A change of a watched file reloads nothing in these cases:

- The agents write, move or delete the file, as with a log or an SQLite database. It then counts as
  theirs until code is next saved. If their load has read it, the user is told of the change.
- The user has deleted the file. The agents keep what they have read, and the user is told if the
  load has read it.
- Only handlers read the file, and one of them has already read a newer version.
- The file has changed during three loads in a row, or within two seconds after nine, so a
  subprocess may be writing it. The user is told, and a save a few seconds later counts again.
"""

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from mesh.agent.failures.project_files import is_project_file
from mesh.local.workers.dev_channel import Read, Written, stamp_of

EVENTS = frozenset(("open", "os.rename", "os.truncate", "os.mkdir", "sqlite3.connect"))
LISTINGS = frozenset(("os.listdir", "os.scandir"))
REMOVALS = {"os.remove": 1, "os.rmdir": 1, "os.rename": 2}
"""Which argument is the descriptor of the folder that the name is relative to, or -1."""
WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT
SYSTEM = ("/proc/", "/sys/", "/dev/")
REMEMBERED_LIMIT = 4096
"""Beyond this many files, one may be reported twice."""


class OpenReporter:
    """An audit hook. Any thread may call it.

    Attributes:
        is_loading: Whether the agents are still being imported.
    """

    def __init__(self, send: Callable[[Read | Written], None]) -> None:
        self.is_loading = True
        self._send = send
        self._stamps: dict[str, str | None] = {}
        """The version that a handler has read, or None for a file that the load has read."""

    def __call__(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Take an event. An error here would fail the agent's own operation."""
        if event in REMOVALS:
            with suppress(OSError, TypeError, ValueError, IndexError):
                self._note_removal(os.fsdecode(arguments[0]), arguments[REMOVALS[event]])
        if event in EVENTS or (self.is_loading and event in LISTINGS):
            with suppress(OSError, TypeError, ValueError):  # It may name a descriptor.
                name = arguments[event == "os.rename"]
                name = os.curdir if name is None else os.fsdecode(name)
                # A link is not resolved, because it may later point to another file.
                path = os.path.realpath(name) if os.pardir in name else os.path.abspath(name)
                if not _is_of_interest(path):
                    return
                if event not in LISTINGS:
                    self._note(path, event != "open" or arguments[2] & WRITES)
                elif event == "os.scandir" or not _is_searched_for_modules(name):
                    self._send(Read(os.path.join(path, ""), "", is_loading=True))

    def _note_removal(self, name: str, descriptor: int) -> None:
        """Report a removal as a write, because it changes a folder that a load may have listed."""
        if descriptor < 0 or os.path.isabs(name):
            folder, last = os.path.split(name.rstrip(os.sep))
            # Removing a link leaves its target alone.
            if _is_of_interest(path := os.path.join(os.path.realpath(folder), last)):
                self._send(Written(path))

    def _note(self, path: str, writes: bool) -> None:
        if len(self._stamps) >= REMEMBERED_LIMIT:
            self._stamps.clear()
        if writes:
            self._send(Written(os.path.realpath(path)))
        elif path not in self._stamps:
            stamp = stamp_of(path)
            # A load may have failed for want of the file.
            if os.path.isfile(path) or (self.is_loading and not stamp):
                self._stamps[path] = None if self.is_loading else stamp
                self._send(Read(path, stamp, is_loading=self.is_loading))
        elif self._stamps[path] not in (None, stamp := stamp_of(path)):
            self._stamps[path] = stamp
            self._send(Read(path, stamp, is_again=True))


def _is_of_interest(path: str) -> bool:
    if "__pycache__" in path or not is_project_file(path + os.sep):
        return False
    return not os.path.realpath(path).startswith(SYSTEM)


def _is_searched_for_modules(folder: str) -> bool:
    """Return whether Python itself lists a folder, in which most new files mean nothing."""
    return folder in sys.path_importer_cache or folder in sys.path or folder == os.curdir
