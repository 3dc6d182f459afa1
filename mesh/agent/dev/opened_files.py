"""Reports which files the agents read and write, as Python's audit events name them.

The events come before the operation, so the command hears of a write before it can see one. What a
C library or another process opens raises no event.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from mesh.agent.failures.project_files import is_project_file
from mesh.local.workers.dev_channel import Read, Written, stamp_of

EVENTS = frozenset(("open", "os.rename", "os.truncate", "sqlite3.connect"))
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
        if event in EVENTS:
            with suppress(OSError, TypeError, ValueError):  # It may name a descriptor.
                name = os.fsdecode(arguments[event == "os.rename"])
                if "__pycache__" not in name and is_project_file(os.path.abspath(name)):
                    self._note(os.path.realpath(name), event != "open" or arguments[2] & WRITES)

    def _note(self, path: str, writes: bool) -> None:
        if path.startswith(SYSTEM):
            return
        if len(self._stamps) >= REMEMBERED_LIMIT:
            self._stamps.clear()
        if writes:
            self._send(Written(path))
        elif path not in self._stamps:
            stamp = stamp_of(path)
            # A load may have failed for want of the file.
            if os.path.isfile(path) or (self.is_loading and not stamp):
                self._stamps[path] = None if self.is_loading else stamp
                self._send(Read(path, stamp, is_loading=self.is_loading))
        elif self._stamps[path] not in (None, stamp := stamp_of(path)):
            self._stamps[path] = stamp
            self._send(Read(path, stamp, is_again=True))
