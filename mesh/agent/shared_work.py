"""Finds the undo steps that a run must skip, because a fork or its original shares their work.

The leader names the shared steps. `ctx.compensate` does not say which step it undoes, so that is
inferred. An undo step belongs to the *work* that its branch last waited for, or to the branch's
first work if there was none. Where that leaves a choice, because the work has several steps or
several undo steps follow it, the results among the undo step's arguments decide.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from mesh.agent.history import History
from mesh.agent.notes import ASK, RECEIVE, SLEEP
from mesh.agent.places import UNDO, Branch
from mesh.local.errors import Refused
from mesh.local.values import KEPT, decode_value, encode_plain

NAMED_LIMIT = 5
"""How many undo steps, and how many other runs, a warning names."""


class _Work:
    """Steps that a branch has waited for together.

    Attributes:
        results: For each of their results, whether a shared step has returned it.
        undos: How many undo steps were registered after them.
        gathers_at: The count of the branch, while the steps of branches below it are added.
    """

    def __init__(self) -> None:
        self.is_shared = False
        self.undos = 0
        self.results: dict[bytes, bool] = {}
        self.gathers_at: int | None = None


class SharedWork:
    """Follows the replay that registers the undo steps."""

    def __init__(self, history: History) -> None:
        told: list[list[str]] = decode_value(history.steps[UNDO].value) or [[], []]
        places, self._others = told
        self.places = frozenset(places)
        self._history = history
        shared = [history.steps[place] for place in places if place in history.steps]
        # Results of one byte, such as None or True, identify no step.
        self._results = {bytes(step.value) for step in shared if len(step.value) > 1}
        self._latest: dict[Branch, _Work] = {}
        self._registered: dict[object, tuple[_Work, str, Sequence[Any]]] = {}

    def waited(self, places: Sequence[str], branch: Branch, above: Iterable[Branch]) -> None:
        """Note that a branch has waited for steps, and with it the branches above it."""
        steps = self._history.steps
        first = steps.get(places[0]) if places else None
        is_idle = first is None or first.kind in (ASK, RECEIVE, SLEEP) or first.label == "now"
        for each in dict.fromkeys((branch, *above)):
            work = self._latest.get(each)
            if is_idle and work is not None and not (work.results and work.undos):
                continue  # Only waiting does not part a step from its undo step.
            if work is None or (work.results and (each is branch or work.gathers_at != each.count)):
                work = self._latest[each] = _Work()
            work.gathers_at = None if each is branch else each.count
            for place in places:
                result = bytes(steps[place].value) if place in steps else b""
                work.results[result] = work.results.get(result, False) or place in self.places
                work.is_shared |= place in self.places

    def register(self, undo: object, name: str, arguments: Sequence[Any], branch: Branch) -> None:
        """Note that a branch has registered an undo step."""
        work = self._latest.setdefault(branch, _Work())
        work.gathers_at, work.undos = None, work.undos + 1
        self._registered[undo] = (work, name, arguments)

    def skipped(self, undos: Sequence[object]) -> set[int]:
        """Return the indexes of the undo steps that must not run, and warn of them."""
        found = [index for index, undo in enumerate(undos) if self._is_shared(undo)]
        if found:
            names = [f"{index + 1} ({self._registered[undos[index]][1]})" for index in found]
            self._history.warn(
                f"it skipped the undo step{'s' * (len(found) > 1)} {_first(names)}, because it "
                f"shares that work with task {_first(self._others)} through a fork. Shared work is "
                "undone once, and only when all runs that share it have failed or been cancelled"
            )
        return set(found)

    def _is_shared(self, undo: object) -> bool:
        work, _, arguments = self._registered[undo]
        given: list[bytes] = []
        for argument in arguments:
            with suppress(TypeError, ValueError, Refused):  # Then no step has returned it.
                given.append(bytes(encode_plain(argument, KEPT)))
        if matches := [work.results[each] for each in given if each in work.results]:
            return any(matches)
        return work.is_shared or (work.undos > 1 and not self._results.isdisjoint(given))


def _first(names: Sequence[str]) -> str:
    more = len(names) - NAMED_LIMIT
    return ", ".join(names[:NAMED_LIMIT]) + (f" and {more} more" if more > 0 else "")
