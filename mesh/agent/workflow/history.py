"""The steps that a workflow has on record, compared with what its code asks for now.

A difference that would hand a step somebody else's value is always an error. Any other is a
warning, or an error where the workflow is strict. A record without a fingerprint is compared by its
kind and name alone.

Invariants:
    one-value-a-place: the value of a step goes to the same step alone.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from mesh.agent.masking.redaction import redactor
from mesh.agent.outcome import WorkflowChanged
from mesh.agent.records.fingerprints import SENSITIVE_VALUE, UNKNOWN, Fingerprint, differing_inputs
from mesh.agent.records.new_fields import NewFields
from mesh.agent.records.step_records import (
    ACQUIRE,
    ASK,
    BEGIN,
    CALL,
    CLOSE,
    MEMORY,
    NOTE,
    OPEN,
    RECEIVE,
    RELEASE,
    SLEEP,
    STEER,
    TASK_END,
)
from mesh.agent.workflow.step_positions import UNDO, is_added, is_in_lane, tasks_above
from mesh.agent.workflow.unused_answers import UnusedAnswers
from mesh.local.errors import Refused
from mesh.local.messages import NIL, KeptStep

WARNINGS_LIMIT = 8
WARNING_LIMIT = 1000
"""Characters of a warning."""
UNREAD_SHOWN = 3
ARGUMENTS_SHOWN = 100
"""Characters of a step's arguments in a warning or an error."""
_WORDS = {
    CALL: "a call of", NOTE: "the step", BEGIN: "the step", SLEEP: "a", ASK: "the question",
    RECEIVE: "a message", MEMORY: "the memory step", RELEASE: "the step", ACQUIRE: "the step",
    STEER: "the step", CLOSE: "the closing of the",
}  # fmt: skip


class Request(NamedTuple):
    """A step as the code asks for it.

    Attributes:
        is_exact: other arguments than those on record are an error, also where it is not strict.
    """

    place: str
    kind: str
    label: str
    fingerprint: Fingerprint = UNKNOWN
    is_exact: bool = False

    @property
    def identity(self) -> tuple[str, ...]:
        """What two requests for the same thing have in common, wherever they stand."""
        return (self.kind, self.label, *self.fingerprint[:2])

    def __str__(self) -> str:
        words, said = _WORDS.get(self.kind, self.kind), self.fingerprint.description
        if len(said) > ARGUMENTS_SHOWN:
            said = f"{said[: ARGUMENTS_SHOWN - 1]}…"
        if self.kind == ASK:
            return f"{words} {said or self.label!r}"
        return f"{words} {self.label}" + (f"({said})" if said and self.kind != CALL else "")


class History:
    """The records of one run, as far as one attempt knows them.

    Attributes:
        steps: by place.
        positions: of the steps that have ended, in the order of their ends.
        warnings: the differences that were tolerated.
        on_warning: called with each new one, from any thread.
        has_fresh_calls: whether it has calls that every attempt makes anew.
        answers: what people have answered, until the code gets it.
    """

    def __init__(self, task: str, *, is_strict: bool, is_redriven: bool) -> None:
        self.steps: dict[str, KeptStep] = {}
        self.positions: dict[str, int] = {}
        self.warnings: list[str] = []
        self.on_warning: Callable[[str], None] = lambda _: None
        self.is_strict = is_strict
        self.answers = UnusedAnswers(self.steps, self.warn)
        self._new_fields = NewFields()
        self._task = task
        self._keeps_order = not is_redriven
        self._unread: OrderedDict[str, None] = OrderedDict()
        """Places of earlier attempts that this one has not asked for."""
        self._begun: set[str] = set()
        self._unstarted_tasks: dict[str, set[str]] = {}
        """Tasks with records that this attempt has yet to start, by the step before them."""
        self._steps_of_tasks: deque[str] = deque()
        """The places of the steps of tasks, in the history's order, until they are asked for."""
        self._unread_runs: OrderedDict[str, str] = OrderedDict()
        """The first place of each framework's run of which nothing has been asked for yet."""
        self.has_fresh_calls = False
        self._labelled: dict[str, Request] = {}
        """What this attempt has asked for under a name or a key."""
        self._places: dict[tuple[str, ...], str] | None = None
        """Where records stand, by their identity; made at the first difference."""
        self._mistaken: dict[tuple[str, ...], str] = {}
        """The same of records that were handed to a step with other arguments."""

    def load(self, steps: list[KeptStep]) -> None:
        """Take what earlier attempts recorded: the ended steps in order, then the open ones."""
        self.take(steps)
        self.answers.load(steps)
        for step in steps:
            self.steps[step.place] = step
            place = step.place
            if is_added(place):
                self.has_fresh_calls |= step.kind == CALL
                place = place[: max(place.rfind("!"), place.rfind("#"))].partition("!")[0]
            elif not (is_in_lane(place) or place.startswith(UNDO)):
                self._unread[place] = None
            elif is_in_lane(place) and not step.is_withdrawn:
                self._unread_runs.setdefault(place.partition("@")[0], place)
            tasks = tasks_above(step.place)
            for task in tasks:
                self._unstarted_tasks.setdefault(task.rpartition("+")[0], set()).add(task)
            if tasks and not step.is_withdrawn:
                self._steps_of_tasks.append(step.place)
            while place and place not in self._begun:
                self._begun.add(place)
                place = place.rpartition(".")[0]

    def take(self, steps: Iterable[KeptStep]) -> list[str]:
        """Take the next ends of the history, and return the places of those that are new."""
        new = [step for step in steps if step.state != OPEN and step.place not in self.positions]
        for step in new:
            self.steps[step.place] = step
            self.positions[step.place] = len(self.positions)
        return [step.place for step in new]

    def was_begun(self, place: str) -> bool:
        """Return whether an earlier attempt began a step at a place, or below it."""
        return place in self._begun

    def start_task(self, place: str) -> None:
        """Note that this attempt starts the task whose branch has this place."""
        self._unstarted_tasks.get(place.rpartition("+")[0], set()).discard(place)

    def has_started(self, task: str) -> bool:
        """Return whether this attempt has started a task that has records."""
        return task not in self._unstarted_tasks.get(task.rpartition("+")[0], ())

    def position(self, place: str) -> int:
        """Return the position of a step's end, where an open step comes after all others."""
        return self.positions.get(place, len(self.positions))

    def has_task_after(self, place: str) -> bool:
        """Return whether an earlier attempt, but not yet this one, started a task after a step."""
        return bool(self._unstarted_tasks.get(place))

    def next_unread(self, released: int) -> str:
        """Return the place of the first unrequested record after a position, or ""."""

        def is_due(place: str) -> bool:
            return self.position(place) >= released and not self.steps[place].is_withdrawn

        firsts = (
            next(filter(is_due, each), "") for each in (self._unread, self._unread_runs.values())
        )
        return min(filter(None, firsts), key=self.position, default="")

    def next_step_of_a_task(self, released: int) -> str:
        """Return the first place after a position that a task has yet to ask for, or ""."""
        ends = self._steps_of_tasks
        while ends and (ends[0] not in self._unread or self.position(ends[0]) < released):
            ends.popleft()
        return ends[0] if ends else ""

    @property
    def has_unread_label(self) -> bool:
        """Whether the next record that this attempt has yet to ask for has a name or a key."""
        return next(iter(self._unread), "0")[0] in ":="

    @property
    def repeats_work(self) -> bool:
        """Whether a fresh call, or what a redrive dropped, is done again before later records."""
        return self.has_fresh_calls or not self._keeps_order

    @property
    def is_empty(self) -> bool:
        """Whether earlier attempts recorded nothing."""
        return not self._begun

    # Comparing.

    def label(self, request: Request) -> None:
        """Note that the code asks for a step by a name or a key, which may already be in use.

        Raises:
            Refused: that stands for another step of this run.
        """
        if request.fingerprint.digested:  # It would keep the step's arguments in memory.
            request = request._replace(fingerprint=request.fingerprint._replace(digested=()))
        before = self._labelled.setdefault(request.place, request)
        is_key = request.place.startswith("=")
        differs = before.fingerprint.differs_beyond_sample(request.fingerprint)
        if before is request or (is_key and before.identity == request.identity and not differs):
            return
        what = "key" if is_key else "name"
        raise Refused(
            "KeyConflict",
            f"the {what} {request.place[1:]!r} is used for {_contrast(before, request)}: give each "
            f'step a {what} of its own, as in `ctx.options({what}=f"item-{{number}}")`',
        )

    def claim(self, request: Request, released: int = -1) -> KeptStep | None:
        """Return the record for a step, open or ended, or None if it has none.

        Args:
            request: what the code asks for.
            released: the highest position of the ends that the handler has been shown.

        Raises:
            WorkflowChanged: the record was made for something else.
        """
        place = request.place
        step = self.steps.get(place)
        if step is None:
            if self._mistaken and request.identity in self._mistaken:
                raise self._elsewhere(request, self._mistaken[request.identity])
            return None
        self.compare(request, step)
        if self._unread_runs:
            self._unread_runs.pop(place.partition("@")[0], None)
        if place in self._unread:
            del self._unread[place]
            is_known = step.fingerprint.removeprefix(SENSITIVE_VALUE)
            if self._keeps_order and is_known and self._ended_before(step, released):
                self.differs(
                    f"{request} at place {place} begins later than it did the first time, so the "
                    "handler may see its steps end in another order: it waits for something that "
                    "is not a step, such as `asyncio.sleep`; use `ctx.sleep` or `ctx.step` for "
                    "that"
                )
        return step

    def _ended_before(self, step: KeptStep, position: int) -> bool:
        return not step.is_withdrawn and self.positions.get(step.place, position) < position

    def skip(self, places: Iterable[str]) -> None:
        """Mark records as accounted for, although no step takes them."""
        for place in places:
            self._unread.pop(place, None)

    def compare(self, request: Request, step: KeptStep) -> None:
        """Compare a request with the record at its place.

        Raises:
            WorkflowChanged: the record was made for something else.
        """
        recorded = _request_of(step)
        had = recorded.fingerprint
        is_exact = request.is_exact or (step.kind == BEGIN and step.value == NIL)
        asked = request.fingerprint.without_new_fields(
            had, self._new_fields, is_strict=self.is_strict, is_exact=is_exact
        )
        is_known = bool(asked.arguments and had.arguments)
        # A question's first words are masked by what its process knows to be sensitive.
        is_named_alike = recorded.label == request.label or (is_known and request.kind == ASK)
        if recorded.kind != request.kind or not is_named_alike:
            raise self.changed(_against(request, recorded, step))
        if not is_known or asked.matches(had):
            if asked.differs_beyond_sample(had):
                self.differs(_against(request, recorded, step))
            return
        if asked.arguments != had.arguments and is_exact:
            raise self.changed(_against(request, recorded, step))
        other = self._place_of(request)
        if other is None and asked.aliases is None and asked.arguments == had.arguments:
            self._mistaken[recorded.identity] = step.place
            self.warn(
                f"{request} at place {step.place} was given the recorded outcome, although its "
                "function looks different. An upgrade of Python or of the mesh can cause that, and "
                "this run began too early to tell it from a change of the code"
            )
            return
        if other is None:
            self._mistaken[recorded.identity] = step.place
        elif other in self._unread or request.identity in self._mistaken:
            raise self._elsewhere(request, other, f"; {recorded} is on record here")
        # Otherwise it looks like an earlier step, which changed its arguments when it really ran.
        self.differs(_against(request, recorded, step), "; it was given the recorded outcome")

    def check_new(self, request: Request, has_passed: Callable[[str], bool]) -> None:
        """Work without a record is about to start. `has_passed` says if a place stays unread.

        Raises:
            WorkflowChanged: the same work is on record at a place that the code has passed by.
        """
        if not self._unread or self.repeats_work:
            return
        other = self._place_of(request) if request.fingerprint.arguments else None
        if other is None or other not in self._unread or self.steps[other].is_withdrawn:
            return
        if has_passed(other):
            raise self._elsewhere(request, other)

    def _place_of(self, request: Request) -> str | None:
        """Return the place of a record for the same request, preferring an unread one."""
        if self._places is None:
            steps = [*self.steps.values(), *map(self.steps.__getitem__, self._unread)]
            self._places = {_request_of(each).identity: each.place for each in steps}
        return self._places.get(request.identity)

    def unread(self) -> str:
        """Describe the records that the code has not asked for, or return "" if there are none."""
        unread = [self.steps[place] for place in self._unread]
        unread = [step for step in unread if not (step.is_withdrawn or step.label == TASK_END)]
        if not unread:
            return ""
        shown = [f"{_request_of(step)} at place {step.place}" for step in unread[:UNREAD_SHOWN]]
        more = f", and {len(unread) - UNREAD_SHOWN} more" if len(unread) > UNREAD_SHOWN else ""
        return f"the workflow no longer asks for what is on record: {', '.join(shown)}{more}"

    @property
    def has_unread(self) -> bool:
        """Whether any record was not asked for, a withdrawn one included."""
        return bool(self._unread)

    def check_all_read(self) -> None:
        """Report the records and the answers that a handler which has returned did not ask for.

        Raises:
            WorkflowChanged: it is strict, or after a redrive it has passed by work, which may have
                been done because of the failure.
        """
        self.answers.check()
        unread = [self.steps[each] for each in self._unread if self.steps[each].label != TASK_END]
        if not self._keeps_order and any(
            step.fingerprint and step.kind in (NOTE, CALL, MEMORY) and not step.is_withdrawn
            for step in unread
        ):
            raise self.changed(f"after its redrive {self.unread()}, which may have undone work")
        if difference := self.unread():
            self.differs(difference)

    def open_calls(self) -> Iterator[str]:
        """Return the places of the children that have not ended."""
        return (
            each.place for each in self.steps.values() if (each.kind, each.state) == (CALL, OPEN)
        )

    def differs(self, difference: str, consequence: str = "") -> None:
        """Tolerate a difference, with a warning.

        Raises:
            WorkflowChanged: the workflow is strict.
        """
        if self.is_strict:
            raise self.changed(difference)
        self.warn(difference + consequence)

    def warn(self, warning: str) -> None:
        """Have people shown a warning with the task."""
        warning = redactor.clean(warning)[:WARNING_LIMIT]
        if warning not in self.warnings and len(self.warnings) < WARNINGS_LIMIT:
            self.warnings.append(warning)
            self.on_warning(warning)

    def _elsewhere(self, request: Request, other: str, here: str = "") -> WorkflowChanged:
        return self.changed(
            f"at place {request.place} the workflow asks for {request}, which is on record at "
            f"place {other}{here}: the steps come in another order than before"
        )

    def changed(self, difference: str) -> WorkflowChanged:
        """Return the error for a difference, with what to do about it."""
        return WorkflowChanged(
            f"{difference}. If the code has changed, restore the old code, give the new code "
            f"another version, and run `mesh redrive {self._task}`. Otherwise the handler depends "
            "on something that differs between attempts, and has to get it from a step. Changes "
            "that a step makes to its arguments are not replayed, so have the step return them"
        )


def _request_of(step: KeptStep) -> Request:
    kind = NOTE if step.kind == BEGIN else step.kind
    return Request(step.place, kind, step.label, Fingerprint.of_text(step.fingerprint))


def _against(request: Request, recorded: Request, step: KeptStep) -> str:
    task = f" (task {step.task})" if step.task else ""
    return (
        f"at place {step.place} the workflow asks for {request}{_detail(recorded, request)}, and "
        f"{recorded}{task} is on record there"
    )


def _contrast(first: Request, second: Request) -> str:
    return f"{first} and again for {second}{_detail(first, second)}"


def _detail(first: Request, second: Request) -> str:
    """Describe how two requests differ, if their descriptions do not show it."""
    one, other = first.fingerprint, second.fingerprint
    if one[:2] == other[:2] and one.differs_beyond_sample(other):
        return " with other items in a large collection"
    if str(first) != str(second) or one[:2] == other[:2]:
        return ""
    if first.kind == CALL:
        names = differing_inputs(one, other)
        return f" with another {' and '.join(names)}" if names else " with other inputs"
    if one.arguments != other.arguments:
        return (
            " with other options or another subject" if first.kind == ASK else " with other values"
        )
    if first.kind == ASK:
        return " with another type of answer or another role"
    return " as another function, or with other variables around it"
