"""Notes what a callback does in memory, so that a replay can do the same without calling it.

That is its outcome, its changes to its arguments, and its changes to its *own state*: the object
whose method it is, and the variables of the functions around it. All are edits of snapshots, as for
a run's context. So a result that is, or contains, a part of an argument is that part in a replay.
"""

from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping
from contextlib import suppress
from contextvars import copy_context
from io import IOBase
from random import Random
from types import FunctionType, coroutine
from typing import Any

from mesh.integrations.durable.callbacks.functions import cells_of, is_of_framework
from mesh.integrations.durable.callbacks.lost_changes import SkippedChanges
from mesh.integrations.durable.contexts.objects import PLAIN, Objects, unrecorded_of
from mesh.integrations.durable.contexts.snapshots import Edit, Snapshot
from mesh.integrations.durable.contexts.values import Path

TRIED_AT_ONCE = 32
"""How many early edits are tried after each one that fits. The others wait for `catch_up`."""


class Early:
    """Edits that do not fit yet, because concurrent callbacks ended in another order than they ran.

    None is dropped. They are parts of the history, which limits their number.
    """

    def __init__(self) -> None:
        self.edits: list[tuple[OwnState, list[Edit], int]] = []
        self._is_behind = False

    def retry(self) -> None:
        """Tries the latest edits again, after another has been made."""
        self._is_behind |= len(self.edits) > TRIED_AT_ONCE
        self._make_from(max(0, len(self.edits) - TRIED_AT_ONCE))

    def catch_up(self) -> None:
        """Tries all edits again, before code goes on that may read their objects."""
        if self._is_behind:
            self._is_behind = False
            self._make_from(0)

    def _make_from(self, start: int) -> None:
        count = -1
        while count != (count := len(self.edits)):
            self.edits[start:] = [
                (state, batch, index)
                for state, batch, index in self.edits[start:]
                if state.make(batch, range(index, index + 1))
            ]


class Attempt:
    """What the callbacks of one attempt share. `size` has the bytes of their records."""

    def __init__(self) -> None:
        self.early, self.skipped = Early(), SkippedChanges()
        self.size = 0


class Arguments:
    """A callback's arguments as it found them."""

    def __init__(self, objects: Objects, roots: Mapping[str, Any]) -> None:
        self._outcome: dict[str, Any] = {}
        self._objects = objects
        self._roots = {name: each for name, each in roots.items() if type(each) not in PLAIN}
        self._roots["outcome"] = self._outcome
        self._before = Snapshot(objects, self._roots)

    def edits(self, outcome: Any, problems: list[str]) -> list[Edit]:
        """Encodes the changes and an outcome, and adds what cannot be encoded to `problems`."""
        edits = [Edit(("outcome",), "", "set", ["value", outcome])]
        if self._before.may_differ(is_thorough=True):
            edits += self._before.edits_until(Snapshot(self._objects, self._roots))
        return self._before.written(edits, _noting(problems))

    def restore(self, edits: list[Edit]) -> Any:
        """Makes the changes again, and returns the outcome. A misfit may raise any exception."""
        for each in self._before.read(edits):
            each.make()
        return self._outcome["value"]


class OwnState:
    """A callback's own state, with any further objects that concurrent code changes too.

    Attributes:
        variables: The parts of the state, by name.
        problems: The changes that could not be encoded.
    """

    def __init__(self, objects: Objects, parts: Iterable[Any], further: Mapping[str, Any]) -> None:
        own = [each for each in parts if not is_of_framework(each)]
        self._cells = {
            f"{each.__name__}.{name}": cell for each in own for name, cell in cells_of(each)
        }
        bound = [each for each in own if not isinstance(each, FunctionType)]
        listed = [(each, name) for each in bound for name in unrecorded_of(each)]
        self._unrecorded = {f"[{name!r}]" for _, name in listed}
        self.variables = {name: cell.cell_contents for name, cell in self._cells.items()}
        self._roots = {
            **{f"self{n or ''}": getattr(each, "__dict__", each) for n, each in enumerate(bound)},
            **{name: each for name, each in further.items() if type(each) not in PLAIN},
            "variables": self.variables,
        }
        self._objects = objects.without(
            lambda value: (
                objects.is_left_out(value)
                or any(value is getattr(each, "__dict__", {}).get(name) for each, name in listed)
            )
        )
        self._before: Snapshot | None = None
        self._batches: list[list[Edit]] = []
        self._is_on = False
        self.problems: list[str] = []

    def begin(self) -> None:
        """Takes the changes from now on for the callback's."""
        self._is_on, self._context = True, copy_context()
        self._look()

    def end(self, *, is_last: bool) -> list[list[Edit]]:
        """Returns the changes since `begin`."""
        self._collect()
        for variable, value in copy_context().items() if is_last else ():
            if value is not self._context.get(variable) and not variable.name.startswith("mesh"):
                self.problems.append(f"it sets the context variable {variable.name}")
        batches, self._batches, self._is_on = self._batches, [], False
        return batches

    @coroutine
    def following(self, awaitable: Awaitable[Any]) -> Generator[Any, Any, Any]:
        """Awaits the callback, and leaves out what others change while it waits."""
        inner = awaitable.__await__()
        resume: Callable[[Any], Any] = inner.send
        value: Any = None
        while True:
            try:
                trap = resume(value)
            except StopIteration as end:
                return end.value
            self._collect()
            try:
                resume, value = inner.send, (yield trap)
            except BaseException as error:  # noqa: BLE001  # The callback gets it.
                resume, value = inner.throw, error
            if self._is_on:
                self._look()

    def restore(self, batches: list[list[Edit]], early: Early) -> None:
        """Makes changes again, except in an object that has outlived the attempt and has them."""
        for batch in batches:
            misfits = self.make(batch, range(len(batch)))
            if len(misfits) < len(batch):
                early.retry()
            early.edits.extend((self, batch, index) for index in misfits)

    def make(self, batch: list[Edit], indexes: range) -> list[int]:
        """Makes some edits of a batch, and returns the indexes of those that do not fit."""
        misfits = list(indexes)
        with suppress(LookupError):  # Its object belongs to another process or to other code.
            bound = self._look().read(batch)
            for index in indexes:
                if bound[index].fits_exactly or not bound[index].may_accumulate:
                    bound[index].make()
                    misfits.remove(index)
        for name, cell in self._cells.items():
            cell.cell_contents = self.variables[name]
        return misfits

    def _look(self) -> Snapshot:
        for name, cell in self._cells.items():
            with suppress(ValueError):  # The variable has been deleted.
                self.variables[name] = cell.cell_contents
        if self._before is None or self._before.may_differ(is_thorough=True):
            self._before = Snapshot(self._objects, self._roots)
        return self._before

    def _collect(self) -> None:
        if self._is_on and (old := self._before) and (new := self._look()) is not old:
            found = (
                each
                for each in old.edits_until(new)
                if each.path[1:] or each.step not in self._unrecorded
            )
            edits = old.written([*filter(_matters, found)], _noting(self.problems))
            self._batches += [edits] if edits else []


def _matters(edit: Edit) -> bool:
    """An iterator or a random generator is like the outside world, but a queue has a reader."""
    return (
        edit.action != "unknown"
        or not isinstance(edit.values[0], Iterator | Random)
        or isinstance(edit.values[0], IOBase)
    )


def _noting(problems: list[str]) -> Callable[[Path, str], None]:
    return lambda path, reason: problems.append(f"`{''.join(path)}` is not plain data ({reason})")
