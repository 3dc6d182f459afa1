"""Keeps a crew's items in line with this host's file, from before a run until its end."""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from mesh import Cancelled, MeshError
from mesh.crew.backlog.drafts import Known
from mesh.crew.backlog.edits import Edits, merge_edits
from mesh.crew.backlog.history import History
from mesh.crew.backlog.naming import is_moved, place_of
from mesh.crew.backlog.reading import Backlog, read_backlog
from mesh.crew.backlog.requests import Requests
from mesh.crew.backlog.versions import AGREE_S, Versions
from mesh.crew.board import ITEMS, ORDERS, CrewBoard
from mesh.crew.branches import Branch
from mesh.crew.errors import CrewError, Unreachable, is_passing
from mesh.crew.home import Home
from mesh.crew.landing.checks import Checks, timed
from mesh.crew.landing.queue import HELD_MOST_S
from mesh.crew.records import BASE, Item, Order, Verdict, clipped
from mesh.crew.repository import Repository
from mesh.crew.settings import Settings
from mesh.local.parsing.texts import shortened
from mesh.local.syncing import sync_file

REFRESH_TIMEOUT_S = 300.0
"""How long `refresh` may take, because the file is not read meanwhile."""
FRESH_S = 86_400.0
"""For how long after a `refresh` has worked a run may start without one. Issues get closed."""
RECENT_S = HELD_MOST_S + 5
"""For how long the outcome of a `refresh` lets a change land. The queue asks again before then."""
PASSED = "it has passed, and waits"
NAMED_LIMIT, QUOTED_BYTES = 20, 500
"""How many skipped things and how many warnings a run names for one version."""


class _Outcome(NamedTuple):
    """What a `refresh` has come to.

    Attributes:
        taken: When the crew took it in. For a failure, that of the first in a row.
        failure: Why it has told nothing, or "".
    """

    began: float
    taken: float
    failure: str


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
        *,
        watches: bool = False,
    ) -> None:
        self._file, self._settings, self._branch, self._warn = file, settings, branch, warn
        self._home, self._checks = Home(repository), Checks(repository, settings)
        self._stopped, self._is_shared, self._watches = threading.Event(), False, watches
        self._outcome = _Outcome(float("-inf"), float("-inf"), "")
        self._said: dict[str, set[str]] = {}
        memory = self._home.read()
        crew = memory.crew_of(settings.backlog, branch.name, branch.origin)
        self._copy = self._home.copy_of_backlog(crew)
        """The version that the crew has. Its time is that of the last `refresh` that has worked."""
        refresh = self._refresh if settings.refresh else None
        self._versions = Versions(file, refresh, warn, known=self._recent() if refresh else None)
        self.current = self._read(Known(memory.read.get(crew, {}), {}, self._landed()))
        self._remembered = memory.requests.get(crew, {})
        self._place = place_of(repository, file)
        self._history = History(repository, branch, settings.backlog, file, self._read_earlier)
        self._is_replaced = memory.files.get(settings.backlog, self._place) != self._place and (
            not is_moved(memory, settings.backlog, self.current)
        )

    @property
    def is_settled(self) -> bool:
        """Whether the crew has all that the file says."""
        return self._is_shared and self._versions.is_settled

    @property
    def landed(self) -> dict[str, str]:
        """The commit of each of the file's items that has landed, as far as this host knows."""
        items = {
            it.id: replace(it, request=self._remembered.get(it.id)) for it in self.current.items
        }
        items |= {it.id: it for it in self._requests(items, {}).added_to([])}
        of = self._branch.landings.of
        return {id: commit for id, it in items.items() if (commit := of(id).get(it.text_digest))}

    def objection(self, since: float) -> Verdict | None:
        """Return why a change that has been ready since a time must not land now, or None.

        Its item may have been closed, so the crew needs a version from after that time, and a
        recent one. If it has none, `follow` runs `refresh`. Any one thread may call this.
        """
        outcome, now = self._outcome, time.monotonic()
        if not self._settings.refresh:
            return None if self.is_settled else Verdict("held", f"{PASSED} for the backlog")
        if outcome.began >= since and outcome.failure:
            # The next `refresh` comes in its turn, because the tracker may be overloaded.
            is_over = not self._watches and now > max(since, outcome.taken) + self._settings.timeout
            why = f"to learn whether its issue is still open: {outcome.failure}"
            if is_over:
                return Verdict("unlandable", f"it has passed, but has waited in vain {why}")
            return Verdict("held", f"{PASSED} {why}")
        if outcome.began >= since and now <= outcome.taken + RECENT_S:
            return None
        self._versions.wanted = max(self._versions.wanted, since, outcome.began + 0.001)
        return Verdict("held", f"{PASSED} for `refresh`")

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
        self._share(board, is_first=True)

    def follow(self, board: CrewBoard) -> bool:
        """Take a new version in, if there is one. Return whether there was."""
        self._is_shared &= not self._versions.poll()
        if self._branch.remote:  # The same list as before may correct what another host has added.
            self._is_shared &= self._outcome.began == self._versions.checked
        if self._is_shared:
            self._take_outcome()
            return False
        try:
            self._share(board, is_first=False)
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

    def _share(self, board: CrewBoard, *, is_first: bool) -> None:
        crew, stored = board.names.crew, self._stored(board, is_first=is_first)
        edits, items = self._merge(board, stored)
        if is_first or not all(item.is_removed for item in items):
            # What is stored now counts as seen before any landing that this host does not know.
            with contextlib.suppress(*[Unreachable] * is_first):  # The run has just reached it.
                self._history.fetch()
            stored = self._stored(board, is_first=is_first)
            edits, items = self._merge(board, stored)
        board.put(ITEMS, items)
        every = {**stored, **{item.id: item for item in items}}
        self._remembered = {id: it.request for id, it in every.items() if it.request is not None}
        with self._home.changing() as memory:
            memory.read[crew], memory.requests[crew] = edits.read, self._remembered
            memory.files[self._settings.backlog] = self._place
        self._is_shared, self._is_replaced = True, False
        self._take_outcome()
        self._say("edits", {it: it for it in edits.notices})

    def _merge(self, board: CrewBoard, stored: Mapping[str, Item]) -> tuple[Edits, list[Item]]:
        """Return the merge of the current version into the crew's items, and what to write."""
        file, read = self.current, self._home.read().read.get(board.names.crew) if stored else None
        if not self._branch.remote:
            # No other host can run this branch, so the file alone counts.
            read = dict.fromkeys(stored, "") | (read or {})
        edits = merge_edits(
            file.items, stored, read, is_fetched=self._is_fetched, closed=file.closed,
            kept=file.signs, unlisted=file.unlisted,
        )  # fmt: skip
        return edits, self._requests(stored, board.all(ORDERS, list[Order])).added_to(edits.items)

    def _requests(self, stored: Mapping[str, Item], orders: Mapping[str, list[Order]]) -> Requests:
        self._history.look(self._versions.latest)
        return Requests(
            self.current, self._history, stored, orders, self._remembered, self._is_fetched,
            self._is_replaced,
        )  # fmt: skip

    @property
    def _failure(self) -> str:
        """Why the current version may not be what the tracker has, or ""."""
        failure = self._versions.failure and f"`refresh` has failed: {self._versions.failure}"
        return failure or next(iter(self._said.get("errors", ())), "")

    @property
    def _is_fetched(self) -> bool:
        return bool(self._settings.refresh) and not self._failure

    def _take_outcome(self) -> None:
        earlier, began = self._outcome, self._versions.checked
        if began != earlier.began:
            taken = earlier.taken if earlier.failure and self._failure else time.monotonic()
            self._outcome = _Outcome(began, taken, self._failure)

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

    def _read_earlier(self, version: bytes) -> Backlog:
        return read_backlog(
            self._file, version, self._settings.items, Known((), {}, self._landed())
        )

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
