"""Watches the contexts of an attempt's runs, so that a replay finds them as the first run did.

A replay skips finished *units* (tool calls, model requests, nodes), so their changes are recorded
and restored. Hooks run again, and make their changes again. Where one comes to another value, such
as a random number, the first value is put back before the next model request or the run's end.
Under `Rule.CALLBACKS` most hooks are units too (`callbacks/`), and this holds only for the others.
The handler's own changes are left alone. docs/design/workflows.md says why.
"""

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field
from inspect import iscoroutinefunction
from threading import RLock, get_ident
from typing import Any

from mesh.agent import Refused, current_context
from mesh.agent.context.steps import handler_module_of, step_runner_of
from mesh.agent.functions import name_of_function
from mesh.agent.masking.redaction import redactor
from mesh.agent.records.step_records import Noted
from mesh.agent.workflow.step_positions import Wait
from mesh.agent.workflow.step_runner import StepRunner
from mesh.definitions.quantities import size_text
from mesh.definitions.replay_rules import Rule
from mesh.integrations.durable.contexts.authors import AUTHOR, Author, observed
from mesh.integrations.durable.contexts.changes import RECORD_LIMIT, Change, Changes
from mesh.integrations.durable.contexts.objects import PLAIN, UNRECORDED, Objects
from mesh.integrations.durable.contexts.restoring import CONCURRENT, Restorer
from mesh.integrations.durable.contexts.snapshots import (
    BoundEdit,
    Edit,
    Snapshot,
    overlap,
)
from mesh.integrations.durable.contexts.values import Path
from mesh.local.ipc.codec import encode_value

Make = Callable[[Wait], Awaitable[Noted]]
INSTEAD = (
    "Keep plain data there, in an object that the handler creates. If a replay can do without an "
    f"attribute, list it in `{UNRECORDED}` of its class"
)
RACED = (
    "a hook or the handler changes it too, in another order or to another value than the first "
    "time. Give them an attribute of their own"
)
_INNER = " inner"
"""Ends the name of a context that was given inside a unit, and so is absent if that is skipped."""
_STRAY = " stray"
_READY_FLAG = re.compile(r"connect|init|open|ready|set_?up|start")
"""The names of flags that say whether an object has created its client."""


@dataclass
class _Hooks:
    """What a run's hooks have changed since `start`, and how often; and what others have."""

    start: Snapshot
    own: Counter[Path] = field(default_factory=Counter)
    foreign: set[Path] = field(default_factory=set)
    raced: set[Path] = field(default_factory=set)
    """Where hooks and units may have come in another order than the first time."""


class Watch:
    """The contexts of one attempt. Threads may call it too.

    Attributes:
        scheduler: that of the handler, or of its undo steps, which have a watch of their own.
        callbacks: what the recorded callbacks of this attempt share.
        runs: what its runs share to compare their inputs with the record.
        logs: functions that say whether a unit has finished whose name is not a step's place.
    """

    def __init__(self, step_runner: StepRunner, handler_module: str) -> None:
        self.scheduler, self._handler_module = step_runner.scheduler, handler_module
        self._step_runner, self._lock = step_runner, RLock()
        self._changes = Changes(step_runner)
        self._restorer = Restorer(self._changes, self)
        self._objects: Objects | None = None
        self._snapshot: Snapshot | None = None
        self._roots: dict[str, Any] = {}
        self._users: Counter[str] = Counter()
        self._observation = ExitStack()
        self._labels: dict[str, str] = {}
        """What errors call each unit. Runs are not among them."""
        self._running: list[Author] = []
        self._threads: list[Author] = []
        self._on_loop: Author | None = None
        self._hooks: dict[str, _Hooks] = {}
        self._touched: set[Path] = set()
        self._guessed: set[Path] = set()
        """Where a change was restored that a hook or the handler may have made."""
        self._repeated: set[Path] = set()
        """What hooks and the handler have changed, as they do in every attempt."""
        self._connected: set[Path] = set()
        """The objects that have created a client on first use."""
        self._lasting: dict[int, Any] | None = None
        self._problems: dict[Path, str] = {}
        self.callbacks: Any = None
        self.runs: Any = None
        self.logs: list[Callable[[str], bool]] = []

    # What the integrations call.

    @property
    def objects(self) -> Objects:
        """The rules for what belongs to a context in this attempt."""
        has_arrays = self._step_runner.follows(Rule.CONTEXT_ARRAYS)
        self._objects = self._objects or Objects(self._handler_module, has_arrays=has_arrays)
        return self._objects

    def has(self, value: Any) -> bool:
        """Returns whether an object is in one of the watched contexts."""
        return self._snapshot is not None and self._snapshot.has(value)

    @contextmanager
    def run(self, name: str, contexts: Mapping[str, Any], *, has_gone_on: bool) -> Iterator[None]:
        """Watches contexts, which are given by their names in errors, while a run is under way.

        `has_gone_on` says that an earlier attempt acted on how the run left them.
        """
        with self._watching(name, contexts):
            if self._snapshot is not None:
                self._hooks[name] = _Hooks(self._snapshot)
            try:
                with self._scope(name):
                    yield
                    with self._lock:
                        self._look()
                        self._restorer.end(name, keeps_unfinished=has_gone_on)
                    self.settle_hooks(name, name)
            finally:
                self._hooks.pop(name, None)

    @contextmanager
    def unit(self, name: str, label: str) -> Iterator[None]:
        """Records the changes inside a ``with`` block, which a replay may skip."""
        self._labels[name] = label
        with self._scope(name):
            yield

    async def step(self, function: Callable[..., Any], make: Make, wait: Wait) -> Noted:
        """Runs the work of a `ctx.step` inside a run as a unit."""
        with (
            self.unit(wait.places[0], f"the step {name_of_function(function)}"),
            nullcontext() if iscoroutinefunction(function) else self.in_thread(AUTHOR.get()),
        ):
            noted = await make(wait)
        if self._changes.made:  # This step has begun, so nothing else holds its outcome back.
            await self._step_runner.finish_chores()
        return noted

    @contextmanager
    def _watching(self, place: str, contexts: Mapping[str, Any]) -> Iterator[None]:
        """Adds contexts to the watched ones, for a ``with`` block."""
        suffix = _INNER if self._label_of(AUTHOR.get()) else ""
        with self._lock:
            known = {id(root): name for name, root in self._roots.items()}
            roots = {
                known.get(id(root), f"{word} {place}{suffix}"): root
                for word, root in contexts.items()
                if type(root) not in PLAIN
            }
            self._roots |= roots
            self._use(self._users + Counter(roots.keys()))
        try:
            yield
        finally:
            with self._lock:
                self._use(self._users - Counter(roots.keys()))

    @contextmanager
    def guarding(self, place: str, context: Any) -> Iterator[None]:
        """Reports changes of a context that no run was given, because no replay could find it."""
        with self._watching(f"{place}{_STRAY}", {} if self.has(context) else {"context": context}):
            yield

    def skip(self, is_skipped: Callable[[str], bool]) -> None:
        """Restores the changes of the finished units with some names, which will not run."""
        if self._changes.pending:
            with self._lock:
                self._look()
                self._restorer.skip(is_skipped)
            self._report()

    def settle_hooks(self, run: str, place: str) -> None:
        """Records what a run's hooks have changed, or puts the recorded values back."""
        if run not in self._hooks:
            return
        with self._lock:
            self._look()
            self._restorer.check_restored(run)
            if self._hooks[run].own and self._step_runner.follows(Rule.CONTEXT_CHANGES):
                self._settle(place, self._hooks[run])
            self._hooks[run] = _Hooks(self._latest)
            self._guessed.clear()
        self._report()

    def save(self) -> None:
        """Has the changes so far recorded before any later step, if this is the loop's thread.

        Raises:
            Refused: The run is strict, and a change could not be recorded or restored.
        """
        self._report()
        if get_ident() == self._step_runner.thread:
            with self._lock:
                self._changes.save()

    # Who runs.

    def on_loop(self, callback: Callable[..., Any], *args: Any) -> None:
        """Runs a callback of the event loop, and attributes its changes."""
        with self._lock:
            self._on_loop = None
            if self._running:
                self._look()
            self._on_loop = AUTHOR.get()
        try:
            callback(*args)
        finally:
            with self._lock:
                self._look()
                self._on_loop = None

    @contextmanager
    def in_thread(self, author: Author) -> Iterator[None]:
        """Notes that a thread runs an author's code inside a ``with`` block."""
        with self._lock:
            self._look()
            self._threads.append(author)
        try:
            yield
        finally:
            with self._lock:
                self._look(is_thorough=True)
                self._threads.remove(author)

    @contextmanager
    def _scope(self, name: str) -> Iterator[None]:
        outer, is_unit = AUTHOR.get(), name in self._labels
        author, is_on_loop = (*outer, name), get_ident() == self._step_runner.thread
        lists = [self._running] * is_unit + [self._threads] * (not is_on_loop)
        with self._lock:
            self._look(is_thorough=True)
            self._restorer.begin(name)
            for each in lists:
                each.append(author)
            self._on_loop = author if is_on_loop else self._on_loop
        reset = AUTHOR.set(author)
        try:
            yield
        finally:
            AUTHOR.reset(reset)
            is_live = self.scheduler.error is None
            with self._lock:
                self._look(is_thorough=True)
                for each in lists:
                    each.remove(author)
                self._on_loop = outer if is_on_loop else self._on_loop
                if is_live:
                    self._restorer.end(name, keeps_unfinished=not is_unit)
            if is_live:
                self.save()

    def _label_of(self, author: Author) -> str:
        return next((self._labels[name] for name in reversed(author) if name in self._labels), "")

    def _authors(self) -> list[Author]:
        """Who may have run since the last look. Threads of unknown origin count as the units'."""
        known = [*self._threads, *([] if self._on_loop is None else [self._on_loop])]
        authors = [*dict.fromkeys(known or self._running)]
        # A unit waits for the units inside it.
        outer = {each[:length] for each in authors for length in range(len(each))}
        return [each for each in authors if not (each in outer and self._label_of(each))]

    # Recording.

    @property
    def _latest(self) -> Snapshot:
        return self._snapshot or self._copy()

    def _copy(self) -> Snapshot:
        return Snapshot(self.objects, {name: self._roots[name] for name in self._users})

    def _use(self, users: Counter[str]) -> None:
        if users.keys() == self._users.keys():
            self._users = users
            return
        self._look()
        if not self._users and get_ident() == self._step_runner.thread:
            self._observation.enter_context(observed(self))
        self._users, self._lasting = users, None
        self._snapshot = self._copy() if users else None
        if not users:
            self._observation.close()

    def _look(self, *, is_thorough: bool = False) -> None:
        old = self._snapshot
        try:
            if old is not None and old.may_differ(is_thorough=is_thorough):
                self._attribute(old)
        except Exception as error:  # noqa: BLE001  # Containers and keys run their own code.
            self._problems.setdefault((), f"the run's context cannot be read: {error!r}. {INSTEAD}")

    def _attribute(self, old: Snapshot) -> None:
        new = self._snapshot = self._copy()
        edits = list(old.edits_until(new))
        if self._on_loop is None and not self._threads:  # Another run may have been at work.
            edits = [each for each in edits if not self._is_lasting(old, each.path)]
        unknown = [each for each in edits if each.action == "unknown"]
        if unknown and self._running and not old.is_exact:  # It may have happened much earlier.
            self._record(old, Change([*self._running], unknown))
        if not edits:
            return
        authors, locations = self._authors(), [each.location for each in edits]
        self._touched.update(locations)
        for run, hooks in self._hooks.items():
            if not authors or not any(run in each for each in authors):
                hooks.foreign.update(locations)
            elif any(each[-1:] == (run,) for each in authors):
                hooks.own.update(locations)
        if units := [each for each in authors if self._label_of(each)]:
            self._record(old, Change(units, edits, len(units) < len(authors)))
        else:
            self._repeated.update(locations)
            for location in filter(self._guessed.__contains__, locations):
                self._note_race(location)

    def _is_lasting(self, snapshot: Snapshot, path: Path) -> bool:
        """Returns whether an object is, or is inside, one that the process keeps for all runs."""
        assert self._objects is not None, "a snapshot has been made"
        if self._lasting is None:
            self._lasting = self._objects.lasting(self._roots.values())
        return any(id(snapshot.find(path[: n + 1])) in self._lasting for n in range(len(path)))

    def _without_clients(self, old: Snapshot, edits: list[Edit]) -> Iterator[Edit]:
        """Leaves out clients that were created on first use, so that a replay creates them too."""
        clients = {each.location for each in edits if old.connects(each)}
        self._connected.update(at[:-1] for at in clients)
        for edit in edits:
            is_set = edit.action == "set" and edit.values[1] is True
            is_flag = is_set and edit.path in self._connected and _READY_FLAG.search(edit.step)
            if is_flag or edit.location in clients:
                self._step_runner.history.warn(
                    f"{_shown(edit.location)} is not recorded, so a replay has to create its "
                    f"client again. If it does, list the attribute in `{UNRECORDED}` of its class"
                )
            else:
                yield edit

    def _record(self, old: Snapshot, change: Change) -> None:
        def refuse(location: Path, reason: str, instead: str = INSTEAD) -> None:
            who = " or ".join(dict.fromkeys(map(self._label_of, change.authors)))
            text = f"{who} changed {_shown(location)}, which a replay cannot restore: {reason}"
            self._problems.setdefault(location, f"{text}. {instead}")

        if not self._step_runner.follows(Rule.CONTEXT_CHANGES):
            instead = "A new run records such changes"
            refuse(change.locations[0], "the run began in an older mesh version", instead)
            return
        change.edits = self._written(old, [*self._without_clients(old, change.edits)], refuse)
        if change.edits:
            self._changes.made.append(change)
            self._restorer.note(change)

    def _written(
        self, old: Snapshot, edits: list[Edit], refuse: Callable[[Path, str], None]
    ) -> list[Edit]:
        """Encodes the edits that may be stored, and counts them towards the next record."""
        allowed, size = [], self._changes.unsaved_size
        for edit in edits:
            for alone in old.written([edit], refuse):
                try:
                    raw = memoryview(encode_value(alone))
                except Refused as error:
                    refuse(edit.location, error.message)
                    continue
                if reason := self._objection(edit, raw, size):
                    refuse(edit.location, reason)
                else:
                    allowed.append(edit)
                    size += raw.nbytes
        self._changes.unsaved_size = size
        return old.written(allowed, refuse)

    def _objection(self, edit: Edit, raw: memoryview, size: int) -> str:
        if self._objects and id(root := self._roots[edit.path[0]]) in self._objects.shared:
            return f"all runs share the module variable {self._objects.name_of(root)[1]}"
        if _STRAY in edit.path[0]:
            return "a subgraph has a context of its own, so make that a part of the run's context"
        if found := redactor.found_in(raw, but_inputs=True):
            return f"it holds {found}, which must not be stored"
        is_large = size + raw.nbytes > RECORD_LIMIT
        return f"the changes are larger than {size_text(RECORD_LIMIT)}" if is_large else ""

    def _settle(self, place: str, hooks: _Hooks) -> None:
        for edit in [*hooks.start.edits_until(self._latest)]:
            at = edit.location
            if at not in hooks.own or any(overlap(at, other) for other in hooks.foreign):
                continue
            # A guardrail runs beside the request, and may be further on than the first time.
            key = f"{place}/{''.join(at)}/{hooks.own[at]}"
            if (recorded := self._changes.of_hooks.get(key)) is not None:
                hooks.raced.discard(at)
                if recorded != hooks.start.written([edit], _ignore):
                    with self._restoring(recorded):
                        hooks.start.read(recorded)[0].make()
            elif not self._step_runner.has_ended(place) and at not in hooks.raced:
                written = self._written(hooks.start, [edit], _ignore)
                if written:
                    self._changes.of_hooks[key] = written
        for at in sorted(hooks.raced):
            self.cannot_restore(at, RACED)
        self._look()

    def _report(self) -> None:
        with self._lock:
            problems, self._problems = self._problems, {}
        for text in problems.values():
            self._step_runner.refuse_or_warn(Refused("ContextNotRecorded", text))

    # Restoring.

    def has_finished(self, name: str) -> bool:
        """Returns whether a unit's outcome is recorded."""
        return self._step_runner.has_ended(name) or any(has(name) for has in self.logs)

    def is_watched(self, change: Change) -> bool:
        """Returns whether the runs whose contexts a change belongs to are under way."""
        return all(edit.path[0] in self._users for edit in change.edits)

    def restore(self, change: Change, *, has_waited: bool) -> None:
        """Makes a recorded change again."""
        edits = [
            each
            for each in change.edits
            if each.path[0] in self._users or not each.path[0].endswith(_INNER)
        ]
        with self._restoring(edits):
            for bound in self._latest.read(edits):
                self._make(bound, change, has_waited=has_waited)
        for run, hooks in self._hooks.items():
            if not change.is_within(run):
                hooks.foreign.update(change.locations)
        if self._users:
            self._snapshot = self._copy()

    def _make(self, bound: BoundEdit, change: Change, *, has_waited: bool) -> None:
        at = bound.edit.location
        if change.may_be_repeated:
            if at in self._repeated and not self._changes.is_changed_by_units(at):
                return
            self._guessed.add(at)
        is_first = all(at[: n + 1] not in self._touched for n in range(len(at)))
        # An object that outlives the attempt has the change already.
        if (is_first or change.may_be_repeated) and not has_waited and bound.is_made:
            return
        if not bound.fits_exactly and self._is_lasting(self._latest, bound.edit.path):
            self._step_runner.history.warn(
                f"a replay left {_shown(at)} as it was, because it outlives the run and has "
                f"changed since. If that is intended, list it in `{UNRECORDED}` of its class"
            )
            return
        if not bound.fits:
            if has_waited:
                self.cannot_restore(at, CONCURRENT)
            elif at in self._repeated:
                self._note_race(at)
            elif bound.may_accumulate:
                reason = "it differs from the first time. Create it from inputs and steps alone"
                self.cannot_restore(at, reason)
        bound.make()
        self._touched.add(at)

    def _note_race(self, at: Path) -> None:
        """Reports a location, unless the record of what hooks have changed may put it right."""
        if hooks := next((each for each in self._hooks.values() if at in each.own), None):
            hooks.raced.add(at)
        else:
            self.cannot_restore(at, RACED)

    def cannot_restore(self, location: Path, reason: str) -> None:
        """Reports that a location may differ from the first time."""
        self._problems.setdefault(location, f"a replay cannot restore {_shown(location)}: {reason}")

    @contextmanager
    def _restoring(self, edits: list[Edit]) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001  # The record may have any shape.
            reason = (
                f"the record does not fit ({error!r}). Give the run the same context in every "
                "attempt, and import the classes of its values at the top of the module"
            )
            self.cannot_restore(edits[0].location, reason)


def current_watch() -> Watch:
    """Returns the watch of the running workflow's attempt."""
    step_runner = step_runner_of(ctx := current_context())
    assert step_runner is not None, "a durable run is in a workflow"
    watch = step_runner.context_watch
    if not isinstance(watch, Watch) or watch.scheduler is not step_runner.scheduler:
        watch = step_runner.context_watch = Watch(step_runner, handler_module_of(ctx))
    return watch


def _shown(path: Path) -> str:
    return f"`{path[0].partition(' ')[0]}{''.join(path[1:])}`"


def _ignore(location: Path, reason: str) -> None:
    """A hook makes its change again, so one that cannot be recorded is not lost."""
