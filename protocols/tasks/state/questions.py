"""The questions that a leader's tasks ask people, indexed by ids short enough to type.

A question is a step of kind `ASK` (`steps.py`). It is open until somebody answers (see
`workflows/`), it times out, or its task ends. This module finds and shows questions, and remembers
which ones people have been notified of.

A question's id is a hash that also tells a later question at the same place from an earlier one, so
an answer cannot reach the wrong question.

Invariants:
    open-questions: every open question of an undecided task here is indexed by its id, and no other
        question is listed as open.
"""

import hashlib
from collections.abc import Container, Iterable
from itertools import islice

import msgspec

from mesh.definitions.replay_rules import Rule
from protocols.tasks.events import QuestionOpened
from protocols.tasks.ids import LOCAL_HINT_LENGTH, LOCAL_ID_LENGTH, local_hint_in
from protocols.tasks.messages import (
    ASK,
    NIL,
    OPEN,
    KeeperFound,
    KeeperWanted,
    Question,
    QuestionView,
)
from protocols.tasks.parts import Part
from protocols.tasks.records import QuestionsToldRecorded, StepSnapshot
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.selection import actor_around
from protocols.tasks.state.task import UNFINISHED, Task
from protocols.wire import NAME_LIMIT, encode

ID_LENGTH = 10
ABOUT_LIMIT = 4 * 1024
"""If a question's `about` has more bytes than this, a list shows only its size."""
CLOSED_LIMIT = 10_000
"""How many closed questions can still be found by id. The oldest are evicted first."""
ABOVE_LIMIT = 64
"""How many ancestors of a task are followed, since clients may name parents in a cycle."""
_BASE32 = bytes(b"abcdefghijklmnopqrstuvwxyz234567"[index & 31] for index in range(256))
_decoder = msgspec.msgpack.Decoder(Question)


def question_id(task: Task, step: StepSnapshot) -> str:
    """Return the short id of a question. For a workflow it is the same at every leader.

    The id at a place changes after a continue-as-new with a state, and with each attempt at a plain
    task, so that an answer is never applied to another question. If the task has a local id, so
    has the question, which shows every peer who may have it.
    """
    hint = local_hint_in(task.id)
    digest = hashlib.blake2b(
        f"{task.id} {step.place} {step.label}".encode(),
        digest_size=LOCAL_ID_LENGTH - LOCAL_HINT_LENGTH if hint else ID_LENGTH,
        person=b"mesh question",
    )
    if not task.envelope.is_workflow:
        digest.update(step.begun_wall_ns.to_bytes(8, "big"))
    elif task.steps is not None and task.steps.state != NIL:
        digest.update(task.steps.state)
    return digest.digest().translate(_BASE32).decode() + hint


def _addressed(step: StepSnapshot, text: str = "") -> Question:
    """Return a question with this text that has only the step's role or caller."""
    if step.kind != ASK or step.body == NIL:
        return Question(text)
    asked = _decoder.decode(step.body)
    return Question(text, who=asked.who, is_for_caller=asked.is_for_caller)


def ended_body(step: StepSnapshot) -> msgspec.Raw:
    """Return the part of a question that its ended step keeps: the role or caller it was for.

    That decides who may see the question, and who may repeat its answer.
    """
    kept = _addressed(step)
    return msgspec.Raw(encode(kept)) if kept.who or kept.is_for_caller else NIL


def audiences_of(principal: str, *roles: str) -> list[tuple[str, str]]:
    """Return the names of the lists that hold the open questions of a principal and of roles."""
    named = [("questions of", principal), *[("questions for", role) for role in roles]]
    return [each for each in named if each[1]]


class Questions(Part):
    """Indexes the questions that one leader's tasks ask people, and tracks their notifications."""

    def __init__(self, store: ResidentTasks, outbox: CommitOutbox) -> None:
        self._store = store
        self._outbox = outbox
        self._open: dict[str, tuple[str, str]] = {}
        """Task and place of each open question, the oldest first."""
        self._by_audience: dict[tuple[str, str], dict[str, None]] = {}
        self._audiences: dict[str, list[tuple[str, str]]] = {}
        self._closed: dict[str, tuple[str, str]] = {}
        self._untold: dict[str, None] = {}
        """Open questions for which no notification has been sent yet."""
        self._told: dict[str, dict[str, None]] = {}
        """The other open ones, by task."""
        self._told_before: dict[str, None] = {}
        """Until `restored`: the questions that an earlier leader or process sent notice of."""

    # Changes of steps.

    def opened(self, task: Task, step: StepSnapshot) -> None:
        """Index a question that a task has opened, and emit `QuestionOpened` to notify people."""
        question = question_id(task, step)
        self._closed.pop(question, None)
        self._add(question, task, step)
        self._untold[question] = None
        self._announce(question, task, step)

    def _add(self, question: str, task: Task, step: StepSnapshot) -> None:
        self._open[question] = (task.id, step.place)
        self._audiences[question] = audiences_of(task.envelope.principal, _addressed(step).who)
        for audience in self._audiences[question]:
            self._by_audience.setdefault(audience, {})[question] = None

    def imported(self, tasks: Container[str]) -> None:
        """Announce the questions of imported tasks of which nobody has been told yet."""
        for question in self._untold:
            task_id, place = self._open[question]
            if task_id in tasks:
                task = self._store.tasks[task_id]
                assert task.steps is not None, "a question is a step"
                self._announce(question, task, task.steps.by_place[place])

    def _announce(self, question: str, task: Task, step: StepSnapshot) -> None:
        self._outbox.emit_about(
            task,
            QuestionOpened(
                question, task.id, step.place, task.envelope.skill, self._run_of(task), step.body,
                step.begun_wall_ns, step.due_wall_ns,
            ),
        )  # fmt: skip

    def closed(self, task: Task, step: StepSnapshot) -> None:
        """Close a question that was answered or timed out, or whose task has ended."""
        question = question_id(task, step)
        if self._open.pop(question, None) is not None:
            for audience in self._audiences.pop(question):
                del self._by_audience[audience][question]
                if not self._by_audience[audience]:
                    del self._by_audience[audience]
            self._untold.pop(question, None)
            told = self._told.get(task.id, {})
            told.pop(question, None)
            if not told:
                self._told.pop(task.id, None)
            self._remember(question, task.id, step.place)

    def _remember(self, question: str, task: str, place: str) -> None:
        self._closed[question] = (task, place)
        if len(self._closed) > CLOSED_LIMIT:
            del self._closed[next(iter(self._closed))]

    def _run_of(self, task: Task) -> str:
        """Return the id of the task's topmost ancestor that is known here."""
        for _ in range(ABOVE_LIMIT):
            parent = self._store.tasks.get(task.envelope.parent)
            if parent is None:
                break
            task = parent
        return task.id

    # Restarts.

    def restore(self, questions: Iterable[str]) -> None:
        """Mark these questions as ones that an earlier leader or process has told people of."""
        self._told_before.update(dict.fromkeys(questions))

    def restored(self, tasks: Iterable[Task]) -> None:
        """Index the questions among the steps of restored tasks."""
        told, self._told_before = self._told_before, {}
        for task in tasks:
            for step in () if task.steps is None else task.steps.by_place.values():
                if step.kind != ASK:
                    continue
                question = question_id(task, step)
                if step.state != OPEN or task.state not in UNFINISHED:
                    self._remember(question, task.id, step.place)
                    continue
                self._add(question, task, step)
                if question in told:
                    self._told.setdefault(task.id, {})[question] = None
                else:
                    self._untold[question] = None

    def told_at(self, task: Task) -> tuple[str, ...]:
        """Return the ids of a task's open questions that people have been notified of."""
        return tuple(self._told.get(task.id, ()))

    def told_before(self, task: Task) -> tuple[str, ...]:
        """Return the ids of a restored task's questions of which people were notified earlier."""
        steps = () if task.steps is None else task.steps.by_place.values()
        asked = [question_id(task, step) for step in steps if step.kind == ASK]
        return tuple([question for question in asked if question in self._told_before])

    # Notifications.

    @property
    def untold(self) -> tuple[str, ...]:
        """The ids of open questions that nobody has been notified of, oldest first."""
        return tuple(self._untold)

    def told(self, questions: tuple[str, ...]) -> None:
        """Record that notifications for these questions have been sent."""
        for question in [each for each in dict.fromkeys(questions) if each in self._untold]:
            del self._untold[question]
            task = self._store.tasks[self._open[question][0]]
            self._told.setdefault(task.id, {})[question] = None
            self._outbox.record(task, QuestionsToldRecorded((question,)))

    # Requests from peers, including this one.

    def __len__(self) -> int:
        """Return how many questions are open."""
        return len(self._open)

    def open(self, most: int) -> list[str]:
        """Return the ids of the first open questions."""
        return list(islice(self._open, most))

    def open_for(self, audience: tuple[str, str], most: int) -> list[str]:
        """Return the ids of the first `most` open questions of one principal, or for one role.

        `audience` is one of the names that `audiences_of` returns.
        """
        return list(islice(self._by_audience.get(audience, ()), most))

    def keeper(self, message: KeeperWanted) -> KeeperFound:
        """Return the task and place of a question, even if another peer leads that task now."""
        return KeeperFound(message.request, *self._at(message.question))

    def find(self, question: str) -> tuple[Task, StepSnapshot] | None:
        """Return the task and step of an open or closed question, or None if it is not here."""
        task_id, place = self._at(question)
        task = self._store.tasks.get(task_id)
        step = None if task is None or task.steps is None else task.steps.by_place.get(place)
        if task is None or step is None or question_id(task, step) != question:
            return None
        return task, step

    def _at(self, question: str) -> tuple[str, str]:
        """Return the task and place of an open or closed question, or two empty strings."""
        return self._open.get(question) or self._closed.get(question, ("", ""))

    def view(self, question: str, is_whole: bool = False) -> QuestionView | None:
        """Return a question, by default in the short form used in lists, or None."""
        found = self.find(question)
        return None if found is None else self._view(*found, is_whole)

    def views_at(self, task: Task) -> list[QuestionView]:
        """Return the open and closed questions of a task, in the short form."""
        steps = () if task.steps is None else task.steps.by_place.values()
        return [self._view(task, step) for step in steps if step.kind == ASK]

    def _view(self, task: Task, step: StepSnapshot, is_whole: bool = False) -> QuestionView:
        # A closed question has no body any more, so only its label and role can be shown.
        question = (
            _addressed(step, step.label)
            if step.body == NIL or step.state != OPEN
            else _decoder.decode(step.body)
        )
        size = len(question.about)
        if size > ABOUT_LIMIT and not is_whole:
            question = msgspec.structs.replace(question, about=NIL)
        state = "cancelled" if step.state == OPEN and task.state not in UNFINISHED else step.state
        has_staff = Rule.STAFF_QUESTIONS.holds_in(task.envelope.mesh_version)
        return QuestionView(
            question_id(task, step), task.id, step.place, question,
            f"{task.envelope.skill}@{task.envelope.version}"[:NAME_LIMIT],
            self._run_of(task), step.begun_wall_ns, step.due_wall_ns, size, state, step.value,
            step.by, step.signature, task.envelope.principal, actor_around(task),
            has_staff and not question.is_for_caller,
        )  # fmt: skip

    def check(self) -> None:
        """Assert that exactly the open questions of the unfinished tasks here are indexed."""
        for question, (task_id, place) in self._open.items():
            task = self._store.tasks.get(task_id)
            assert task is not None and task.steps is not None, "open-questions: its task is gone"
            is_open = place in task.steps.open and task.state in UNFINISHED
            assert is_open, f"open-questions: {question} has ended"
        asked = sum(
            task.steps.by_place[place].kind == ASK
            for task in self._store.tasks.values()
            if task.steps is not None and task.state in UNFINISHED
            for place in task.steps.open
        )
        assert asked == len(self._open), "open-questions: one has no id"
        assert sum(map(len, self._told.values())) + len(self._untold) == asked, (
            "open-questions: told or not"
        )
