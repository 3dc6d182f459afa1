"""Keeps a crew's items in line with this host's file, from before a run until its end."""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from mesh import Cancelled, MeshError
from mesh.crew.backlog.drafts import Known
from mesh.crew.backlog.edits import merge_edits
from mesh.crew.backlog.reading import Backlog, read_backlog
from mesh.crew.backlog.versions import AGREE_S, Versions
from mesh.crew.board import ITEMS, CrewBoard
from mesh.crew.branches import Branch
from mesh.crew.errors import CrewError, is_passing
from mesh.crew.home import Home
from mesh.crew.landing.checks import Checks, timed
from mesh.crew.records import BASE, Item, clipped
from mesh.crew.repository import Repository
from mesh.crew.settings import Settings
from mesh.local.parsing.texts import shortened
from mesh.local.syncing import sync_file

REFRESH_TIMEOUT_S = 300.0
"""How long `refresh` may take, because the file is not read meanwhile."""
FRESH_S = 86_400.0
"""For how long after a `refresh` has worked a run may start without one. Issues get closed."""
NAMED_LIMIT, QUOTED_BYTES = 20, 500
"""How many skipped things and how many warnings a run names for one version."""


class LiveBacklog:
    """One host's backlog. Creating it runs `refresh` and reads the file, and needs no mesh.

    Attributes:
        current: The latest version that could be read.

    Raises:
        CrewError: `refresh` has failed and no recent version is known, or the file cannot be used.
    """

    def __init__(
        self,
        file: Path,
        repository: Repository,
        settings: Settings,
        branch: Branch,
        warn: Callable[[str], None],
    ) -> None:
        self._file, self._settings, self._branch, self._warn = file, settings, branch, warn
        self._home, self._checks = Home(repository), Checks(repository, settings)
        self._stopped, self._is_shared = threading.Event(), False
        self._checked = float("-inf")
        """When the last `refresh` began of which the crew has the outcome."""
        self._said: dict[str, set[str]] = {}
        memory = self._home.read()
        crew = memory.crew_of(settings.backlog, branch.name, branch.origin)
        self._copy = self._home.copy_of_backlog(crew)
        """The version that the crew has. Its time is that of the last `refresh` that has worked."""
        refresh = self._refresh if settings.refresh else None
        self._versions = Versions(file, refresh, warn, known=self._recent() if refresh else None)
        self.current = self._read(Known(memory.read.get(crew, {}), {}, self._landed()))

    @property
    def is_settled(self) -> bool:
        """Whether the crew has all that the file says."""
        return self._is_shared and self._versions.is_settled

    @property
    def landed(self) -> dict[str, str]:
        """The commit of each of the file's items that has landed, by the item's id."""
        of, items = self._branch.landings.of, self.current.items
        return {it.id: commit for it in items if (commit := of(it.id).get(it.text_digest))}

    def is_checked(self, since: float) -> bool:
        """Return whether the crew has the outcome of a `refresh` that began after a time.

        If it has not, `follow` starts one. Any one thread may call this.
        """
        self._versions.wanted = max(self._versions.wanted, since)
        return not self._settings.refresh or self._checked >= since

    def tell(self) -> None:
        """Name what the current version skips or warns of, unless the one before has too."""
        skipped = {
            f"{it.title}\0{it.why}": f"{it.place}: {shortened(it.title)!r} is skipped: {it.why}"
            for it in self.current.skipped
        }
        self._say("skipped", skipped)
        self._say("warnings", {it: it for it in self.current.warnings})

    def share(self, board: CrewBoard) -> None:
        """Put the items into the mesh, as they are now: the tests may have taken a long time."""
        self._versions.poll()
        while not self._versions.is_settled:
            time.sleep(AGREE_S / 10)
            self._versions.poll()
        self._share(board, self._stored(board, is_first=True))

    def follow(self, board: CrewBoard) -> bool:
        """Take a new version in, if there is one. Return whether there was."""
        self._is_shared &= not self._versions.poll()
        if self._branch.remote:  # The same list as before may correct what another host has added.
            self._is_shared &= self._checked == self._versions.checked
        if self._is_shared:
            self._checked = self._versions.checked
            return False
        try:
            self._share(board, self._stored(board, is_first=False))
        except (MeshError, TimeoutError) as error:
            if not is_passing(error):
                raise
        return True

    def close(self) -> None:
        """Stop a `refresh` that is running."""
        self._stopped.set()
        self._versions.close()

    def _stored(self, board: CrewBoard, *, is_first: bool) -> dict[str, Item]:
        """Read the latest version with all that the mesh knows, and return the mesh's items."""
        stored = {id: it for id, it in board.all(ITEMS, Item).items() if id != BASE}
        listed = {id for id, item in stored.items() if not item.is_removed}
        try:
            self.current = self._read(Known(listed, stored, self._landed()))
        except CrewError as error:
            if is_first:
                raise
            self._say("errors", {str(error): f"the backlog stays as it was: {error}"})
        else:
            self._keep_copy(board.names.crew)
            self._say("errors", {})
            self.tell()
        return stored

    def _share(self, board: CrewBoard, stored: Mapping[str, Item]) -> None:
        crew = board.names.crew
        with self._home.changing() as memory:
            read = memory.read.get(crew) if stored else None
            if not self._branch.remote:
                # No other host can run this branch, so the file alone counts.
                read = dict.fromkeys(stored, "") | (read or {})
            file, is_read = self.current, not self._said["errors"]
            is_fetched = bool(self._settings.refresh) and is_read and not self._versions.is_failing
            edits = merge_edits(
                file.items, stored, read, is_fetched=is_fetched, closed=file.closed,
                unlisted=file.unlisted,
            )  # fmt: skip
            board.put(ITEMS, edits.items)
            memory.read[crew] = edits.read
        self._is_shared, self._checked = True, self._versions.checked
        self._say("edits", {it: it for it in edits.notices})

    def _recent(self) -> bytes | None:
        with contextlib.suppress(OSError):
            if time.time() < self._copy.stat().st_mtime + FRESH_S:
                return self._copy.read_bytes()
        return None

    def _keep_copy(self, crew: str) -> None:
        self._copy, latest = self._home.copy_of_backlog(crew), self._versions.latest
        if self._settings.refresh and isinstance(latest, bytes) and latest != self._recent():
            with contextlib.suppress(OSError):  # Without it, a failing `refresh` refuses a run.
                self._copy.unlink(missing_ok=True)
                with (new := self._copy.with_suffix(".new")).open("wb") as file:
                    file.write(latest)
                    file.flush()
                    sync_file(file.fileno())
                new.replace(self._copy)

    def _read(self, known: Known) -> Backlog:
        if isinstance(latest := self._versions.latest, str):
            raise CrewError(latest)
        return read_backlog(self._file, latest, self._settings.items, known)

    def _landed(self) -> dict[str, dict[str, str]]:
        landings = self._branch.landings
        return {id: landings.of(id) for id in landings.ids}

    def _say(self, topic: str, notices: Mapping[str, str]) -> None:
        """Say those notices whose keys are new. A line's number is in no key, because it moves."""
        new = [text for key, text in notices.items() if key not in self._said.get(topic, ())]
        self._said[topic] = set(notices)
        for text in new[:NAMED_LIMIT]:
            self._warn(text)
        if len(new) > NAMED_LIMIT:
            self._warn(f"there are {len(new) - NAMED_LIMIT:,} more like these: --dry-run lists all")

    def _refresh(self) -> str:
        def check() -> None:
            if self._stopped.is_set():
                raise Cancelled("the crew was stopped")

        line, branch = self._settings.refresh, self._branch.name
        ran = self._checks.tell(line, "", branch, None, timed(check, REFRESH_TIMEOUT_S))
        if not ran.failure:
            with contextlib.suppress(OSError):
                os.utime(self._copy)
        said = clipped(ran.output.strip(), QUOTED_BYTES, keeps_end=True)
        return ran.failure and f"{ran.failure}{': ' * bool(said)}{said}"
