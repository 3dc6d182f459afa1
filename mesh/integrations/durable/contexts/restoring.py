"""Decides when a replay restores each change that an earlier attempt has recorded.

its unit has finished    the change is due when the replay skips that unit
its unit runs again      it is dropped when an equal location is changed, or when the unit ends
threads of both kinds    it is due once the others have run again without touching its locations

A due change waits for earlier changes of the same location, because it may build on them.
"""

from collections.abc import Callable
from typing import Protocol

from mesh.integrations.durable.contexts.authors import Author
from mesh.integrations.durable.contexts.changes import Change, Changes
from mesh.integrations.durable.contexts.values import Path

CONCURRENT = (
    "concurrent calls changed it, and the attempt was lost before all of them had finished. Make "
    "such tools async, and have them change it after their last `await`"
)


class Target(Protocol):
    """The contexts that changes are restored in."""

    def has_finished(self, name: str) -> bool:
        """Returns whether a unit's outcome is recorded."""

    def is_watched(self, change: Change) -> bool:
        """Returns whether the runs whose contexts a change belongs to are under way."""

    def restore(self, change: Change, *, has_waited: bool) -> None:
        """Makes a change again."""

    def cannot_restore(self, location: Path, reason: str) -> None:
        """Reports that a location may differ from the first time."""


class Restorer:
    """Restores or drops the pending changes of one attempt."""

    def __init__(self, changes: Changes, target: Target) -> None:
        self._changes, self._target = changes, target
        self._due: set[Change] = set()
        self._waited: set[Change] = set()
        self._begun: set[str] = set()
        self._ended: set[str] = set()

    def begin(self, name: str) -> None:
        """Notes that a run or unit is executed in this attempt."""
        self._begun.add(name)

    def skip(self, is_skipped: Callable[[str], bool]) -> None:
        """Restores what skipped units have changed, and what those beside them changed earlier."""
        is_earlier = False
        for change in reversed(self._changes.pending):
            units = [self._next_unit(author) for author in change.authors]
            finished = [each for each in units if each and self._target.has_finished(each)]
            if any(map(is_skipped, finished)):
                is_earlier = True
                self._due.add(change)
            elif is_earlier and finished and self._target.is_watched(change):
                self._due.add(change)
        self._restore_due()

    def note(self, new: Change) -> None:
        """Takes a change of this attempt, which may repeat one of a unit that runs again."""
        pending, locations = self._changes.pending, new.locations
        for change in pending:
            if self._is_doubtful(change):
                for location in change.shared_with(locations):
                    self._target.cannot_restore(location, CONCURRENT)
        lost = (each for each in pending if not any(map(self._has_finished, each.authors)))
        if repeated := next((each for each in lost if each.locations == locations), None):
            pending.remove(repeated)
            self._restore_due()

    def end(self, name: str, *, keeps_unfinished: bool) -> None:
        """Settles what is left of the changes inside a run or unit that has ended.

        With `keeps_unfinished`, what cancelled or failed units did is restored and not dropped.
        """
        self._ended.add(name)
        pending = self._changes.pending
        for change in [each for each in pending if each.is_within(name)]:
            if keeps_unfinished or any(map(self._has_finished, change.authors)):
                self._due.add(change)
            else:
                pending.remove(change)
        self._restore_due()

    def check_restored(self, run: str) -> None:
        """Reports the changes that still wait for other runs, although their own run goes on."""
        for change in self._changes.pending if self._due else ():
            if change in self._due and change.is_within(run):
                self._target.cannot_restore(change.locations[0], CONCURRENT)

    def _restore_due(self) -> None:
        held: list[Path] = []
        for change in tuple(self._changes.pending):
            if not self._due:
                return
            if change not in self._due:
                held += change.locations
            elif self._is_doubtful(change) or any(change.shared_with(held)):
                held += change.locations
                self._waited.add(change)
            else:
                self._due.remove(change)
                self._changes.pending.remove(change)
                self._changes.made.append(change)
                self._target.restore(change, has_waited=change in self._waited)

    def _next_unit(self, author: Author) -> str:
        return next((name for name in author if name not in self._begun), "")

    def _has_finished(self, author: Author) -> bool:
        return any(name not in self._begun and self._target.has_finished(name) for name in author)

    def _is_doubtful(self, change: Change) -> bool:
        others = [each for each in change.authors if not self._has_finished(each)]
        return len(others) < len(change.authors) and any(map(self._ended.isdisjoint, others))
