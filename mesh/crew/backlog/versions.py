"""Says when a backlog's file has a new version, and has `refresh` rewrite it.

A version counts once two reads agree, because an editor or a pipe may be halfway through it. The
file is not read while `refresh` runs, and what a failed one has left is never a version. A change
that is about to land asks for a `refresh` out of turn, because its issue may have been closed.
"""

import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from mesh.crew.errors import CrewError
from mesh.local.parsing.texts import read_at_most

AGREE_S = 1.0
"""The time between two reads."""
REFRESH_S = 60.0
"""The time from the end of one `refresh` to the start of the next."""


class Versions:
    """The versions of one file. Creating it refreshes and reads the first.

    Args:
        path: The file.
        refresh: Rewrites it, and returns why that has failed, or "".
        warn: Takes each warning.
        clock: The time in seconds.
        known: The version to go on with if the first `refresh` fails.

    Attributes:
        latest: The bytes of the latest version, or why it cannot be read.
        checked: When the last `refresh` began of which `latest` has the outcome, even a failure.
        wanted: A `refresh` is due unless one has begun since this time. Any thread may raise it.
        failure: Why the last `refresh` has failed, or "".

    Raises:
        CrewError: The first `refresh` has failed, and no version is `known`.
    """

    def __init__(
        self,
        path: Path,
        refresh: Callable[[], str] | None,
        warn: Callable[[str], None],
        clock: Callable[[], float] = time.monotonic,
        known: bytes | None = None,
    ) -> None:
        self._path, self._refresh, self._warn, self._clock = path, refresh, warn, clock
        failure = refresh() if refresh is not None else ""
        self.latest = self._read()
        self._seen: bytes | str | None = self.latest
        self._spoilt: bytes | str | None = None
        """What a failed `refresh` has left."""
        if failure:
            if known is None:
                raise CrewError(
                    f"`refresh` has failed, so the backlog may be out of date: {failure}"
                )
            warn(f"`refresh` has failed, so the backlog stays as the last run had it: {failure}")
            self.latest, self._spoilt = known, self.latest
        self._read_at = self._refreshed_at = clock()
        self.checked = self.wanted = self._began = float("-inf")
        self._thread = ThreadPoolExecutor(1, "crew-refresh")
        self._running: Future[str] | None = None
        self.failure = failure

    @property
    def is_settled(self) -> bool:
        """Whether no new version is on its way."""
        return self._running is None and self._read() in (self.latest, self._spoilt)

    def poll(self) -> bool:
        """Do what is due, without waiting. Return whether `latest` has changed."""
        now = self._clock()
        if self._running is not None:
            if self._running.done():
                self._take_refresh(self._running.result())
                self._running, self._refreshed_at, self._read_at = None, now, now
            return False
        # The outcome of one is taken in first, or a busy queue would keep it from counting.
        is_wanted = self.checked == self._began < self.wanted
        if self._refresh is not None and (is_wanted or now >= self._refreshed_at + REFRESH_S):
            self._seen, self._running = self._read(), self._thread.submit(self._refresh)
            self._began = now
            return False
        if now < self._read_at + AGREE_S:
            return False
        earlier, self._seen, self._read_at = self._seen, (seen := self._read()), now
        if seen != earlier:
            return False
        self.checked = self._began
        if seen in (self.latest, self._spoilt):
            return False
        self.latest = seen
        return True

    def close(self) -> None:
        """Wait for a `refresh` that is running."""
        self._thread.shutdown()

    def _take_refresh(self, failure: str) -> None:
        before, self._seen = self._seen, self._read()
        if not failure:
            self._spoilt = None
        elif self._seen != before:
            self._spoilt = self._seen
        if self._seen in (self.latest, self._spoilt):
            self.checked = self._began
        if failure and not self.failure:
            self._warn(f"`refresh` has failed, so the backlog stays as it was: {failure}")
        elif self.failure and not failure:
            self._warn("`refresh` works again")
        self.failure = failure

    def _read(self) -> bytes | str:
        path = self._path
        try:
            if path.exists() and not path.is_file():
                raise ValueError("a backlog has to be a file, whose name also names its branch")
            with path.open("rb") as file:
                return read_at_most(file)
        except OSError as error:
            return f"cannot read the backlog {path}: {error.strerror}"
        except ValueError as error:
            return f"{path}: {error}"
