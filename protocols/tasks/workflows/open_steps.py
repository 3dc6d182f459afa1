"""Tracks what open steps wait for, and resumes their tasks when they end.

A question, a receive, a sleep or a wait for a chain ends by outside input or by a timer, and a
call ends with its child.
The current attempt is then notified, or the task resumes if it was suspended.

Invariants:
    awaited-step-wakes: a task that waits for steps waits only for open ones.
"""

import heapq
from collections.abc import Collection

import msgspec

from mesh.definitions.limits import PEOPLE
from protocols.board_vectors import joined
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.causes import after_message, after_rest
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import StepEnded
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.messages import (
    ASK,
    CLOSE,
    DONE,
    NIL,
    OPEN,
    OWN,
    RECEIVE,
    REST,
    SLEEP,
    WAITING_KINDS,
    Question,
    Step,
)
from protocols.tasks.parameters import CLOCK_LOOK_NS, MAIL_LIMIT, NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.records import StepSnapshot, StepsRecorded
from protocols.tasks.state import mailbox
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.questions import Questions, ended_body
from protocols.tasks.state.steps import Body, body_of, busy
from protocols.tasks.state.task import FAILED, UNFINISHED, WAITING, Task, steps_of
from protocols.tasks.state.timers import STALE_LIMIT
from protocols.tasks.workflows.step_replies import StepReplies
from protocols.wire import encode


class OpenSteps(Part):
    """Opens and ends the sleeps, questions, receives and other waits of one leader's tasks."""

    def __init__(
        self,
        context: LeaderContext,
        outcomes: Outcomes,
        attempts: Attempts,
        questions: Questions,
        replies: StepReplies,
        local: LocalStore,
    ) -> None:
        self._parameters = context.parameters
        self._store = context.store
        self._outcomes = outcomes
        self._attempts = attempts
        self._questions = questions
        self._replies = replies
        self._local = local
        self._waits = context.hooks.waits
        self._outbox = context.outbox
        self._clock: list[tuple[int, int, Task, str]] = []
        """Steps that end by the wall clock: a heap with lazy deletion."""
        self._patience: list[tuple[int, int, Task, str, int]] = []
        """The same steps by the monotonic clock, in case the wall clock is set back."""
        self._order = 0
        self._sweep_size = STALE_LIMIT
        self._looked = Now(0, 0)

    # Steps begin.

    def begin(self, task: Task, step: Step, body: Body, now: Now) -> list[StepSnapshot]:
        """Open a sleep, a question, a receive, a wait for a chain, or the start of a function.

        A receive ends at once if its message is there, or fails if the mailbox is closed. Return
        the steps to record. The caller records them, and accounts for their bytes.
        """
        assert task.steps is not None, "one-step-a-place: a task without steps begins some"
        steps, wall = task.steps, now.wall_ns
        place, kind, label = step.place, step.kind, step.label
        if kind == RECEIVE:
            letter = steps.letter(label)
            if letter is not None:
                kept = StepSnapshot(
                    place, kind, label, DONE, letter.value, begun_wall_ns=wall, ended_wall_ns=wall,
                    fingerprint=step.fingerprint, source=letter.place, by=letter.by,
                    heard=letter.heard,
                )  # fmt: skip
                self._hear(task, letter, now)
                steps.put(kept)
                taken = taken_of(letter, task)
                steps.post(taken)
                return [kept, taken]
        if kind == REST and body is True:
            kept = StepSnapshot(
                place, kind, label, DONE, OWN, begun_wall_ns=wall, ended_wall_ns=wall,
                fingerprint=step.fingerprint,
            )  # fmt: skip
            steps.put(kept)
            return [kept]
        pause_ms = body.timeout_ms if isinstance(body, Question) else None if body is True else body
        due = wall + pause_ms * MILLISECOND_NS if isinstance(pause_ms, int) and pause_ms else 0
        if kind == SLEEP:
            due = due or wall
        said = step.body.copy() if kind == ASK else NIL
        kept = StepSnapshot(
            place, kind, label, OPEN, body=said, begun_wall_ns=wall, due_wall_ns=due,
            fingerprint=step.fingerprint, is_repeatable=True if body is True else None,
        )  # fmt: skip
        if kind == RECEIVE and steps.status.mailbox_closed_at is not None:
            kept = mailbox.in_vain(kept, wall)
        steps.put(kept)
        self.wait(task, kept, now)
        return [kept]

    def close_mailbox(self, task: Task, step: Step, now: Now) -> None:
        """Close a workflow's mailbox, in a step that takes its oldest unread messages.

        The step takes only a `mailbox.closing_portion`. Open receives fail, and new messages are
        refused from now on.
        """
        steps = task.steps = steps_of(task)
        wall, before = now.wall_ns, steps.size
        letters = mailbox.closing_portion(steps)
        heard = next((letter.heard for letter in reversed(letters) if letter.heard), b"")
        kept = StepSnapshot(
            step.place, CLOSE, step.label, DONE, mailbox.closing_value(letters), begun_wall_ns=wall,
            ended_wall_ns=wall, fingerprint=step.fingerprint, heard=heard,
        )  # fmt: skip
        if heard:
            self._set_cause(task, after_message(task.envelope.cause, heard), now)
        if steps.status.mailbox_closed_at is None:
            self._outcomes.update(task, now, mailbox_closed_at=step.place)
        self._outcomes.depend(task, joined(*[letter.vector for letter in letters]), now)
        taken = [taken_of(letter, task) for letter in letters]
        steps.put(kept)
        for letter in taken:
            steps.post(letter)
        self._store.steps_bytes += steps.size - before
        self._outbox.record(task, StepsRecorded(wall, task.id, (kept, *taken)))
        for waiting in [steps.by_place[place] for place in steps.open]:
            if waiting.kind == RECEIVE:
                self._end_outside(task, mailbox.in_vain(waiting, wall), now)

    def wait(self, task: Task, step: StepSnapshot, now: Now) -> None:
        """Set the timer of an open step, and announce it if it is a question."""
        self._time(task, step, now)
        if step.kind == ASK:
            self._questions.opened(task, step)

    def _time(self, task: Task, step: StepSnapshot, now: Now) -> None:
        """Set the timer of a step that has a due time, and tell the feature that ends it."""
        if step.kind in self._waits:
            self._waits[step.kind](task, step, now)
        if step.due_wall_ns:
            self._order += 1
            due, left = step.due_wall_ns, max(0, step.due_wall_ns - now.wall_ns)
            heapq.heappush(self._clock, (due, self._order, task, step.place))
            at = now.monotonic_ns + left
            heapq.heappush(self._patience, (at, self._order, task, step.place, due))
            if len(self._clock) > self._sweep_size:
                self._sweep()

    def _sweep(self) -> None:
        """Drop the stale timers, which would keep tasks in memory that have been paged out."""
        self._clock[:] = sorted(each for each in self._clock if self._timed(each[0], *each[2:]))
        self._patience[:] = sorted(
            each for each in self._patience if self._timed(each[4], *each[2:4])
        )
        self._sweep_size = max(STALE_LIMIT, 2 * len(self._clock))

    # Steps end.

    def end(self, task: Task, step: StepSnapshot, now: Now) -> None:
        """End an open step of an undecided task, and notify or resume the task."""
        steps = task.steps
        assert steps is not None, "one-step-a-place: a task without steps ends one"
        before = steps.size
        steps.put(step)
        self._outbox.touch(task)
        self._store.steps_bytes += steps.size - before
        if steps.asked is not None and step.place in steps.asked:
            steps.asked.discard(step.place)
            # The end of a child is reported to its followers instead.
            if not step.child:
                self._replies.add(task, step.place)
        if task.state == WAITING and step.place in steps.awaited:
            if task.envelope.skill == PEOPLE:
                steps.awaited = ()
                self._outcomes.answered(task, step, now)
            else:
                self.go_on(task)

    def go_on(self, task: Task) -> None:
        """Resume a suspended task."""
        assert task.steps is not None, "awaited-step-wakes: it has no steps"
        task.steps.awaited = ()
        self._outcomes.due(task)
        self._attempts.touch(task)

    def end_step(
        self,
        task: str,
        place: str,
        state: str,
        value: msgspec.Raw = NIL,
        error_kind: str = "",
        error_message: str = "",
        by: str = "",
        signature: bytes = b"",
        *,
        now: Now,
    ) -> None:
        """End an open step from outside: somebody answers an `ASK`, or cuts a `SLEEP` short.

        The end is recorded with this step of the machine. The current attempt is notified, or the
        suspended task resumes. `StepEnded` follows.

        Args:
            task: The id of the step's task.
            place: The step's place in that task.
            state: ``done``, or how it failed: ``failed``, ``expired``, ``cancelled``.
            value: The encoded answer, which the caller has validated.
            error_kind: The kind of error that is raised in the handler if the step failed.
            error_message: The message of that error.
            by: Who answered: the peer's id as text, a space, and the system user's name.
            signature: That peer's signed statement of the answer (see `signals_and_answers.py`).
            now: The time of this step of the machine.

        Raises:
            Refused: ``UnknownTask``, ``UnknownStep``, or ``Ended`` if the task or the step has
                already ended. Nothing has changed.
        """
        there = self._undecided(task)
        step = there.steps.by_place.get(place) if there.steps is not None else None
        if step is None or step.kind not in WAITING_KINDS:
            raise Refused(
                "UnknownStep",
                f"there is no question, sleep or wait for a message at step {place[:128]!r}",
            )
        if step.state != OPEN:
            raise Refused("Ended", f"{step.label!r} has ended already: {step.state}")
        ended = msgspec.structs.replace(
            step, state=state, value=value.copy(), error_kind=error_kind,
            error_message=error_message, by=by, signature=signature, body=ended_body(step),
            ended_wall_ns=now.wall_ns, due_wall_ns=0,
        )  # fmt: skip
        self._end_outside(there, ended, now)

    def _end_outside(self, task: Task, ended: StepSnapshot, now: Now, *more: StepSnapshot) -> None:
        self.end(task, ended, now)
        task.advance((ended.place,))
        record = StepsRecorded(now.wall_ns, task.id, (ended, *more))
        self._outbox.record(task, record)
        self.close(task, ended, ended.state)

    def close(self, task: Task, step: StepSnapshot, state: str) -> None:
        """Report that a step no longer waits for outside input, and close its question if any."""
        if step.kind == ASK:
            self._questions.closed(task, step)
        self._outbox.emit_about(task, StepEnded(task.id, step.place, step.kind, state, step.by))

    def _known(self, task_id: str) -> Task:
        task = self._store.tasks.get(task_id)
        if task is None:
            raise Refused("UnknownTask", f"no task {task_id[:64]} is stored at this peer")
        return task

    def _undecided(self, task_id: str) -> Task:
        task = self._known(task_id)
        if task.state not in UNFINISHED:
            raise Refused("Ended", f"the task {task_id} has ended: {task.state}")
        return task

    def mail(
        self,
        task: str,
        message_id: str,
        name: str,
        value: msgspec.Raw,
        by: str = "",
        *,
        now: Now,
        heard: bytes = b"",
        vector: bytes = b"",
    ) -> bool:
        """Store a message for `RECEIVE`, or deliver it to the oldest open step with its name.

        Args:
            task: The id of the receiving task.
            message_id: An idempotency key of at most 64 characters, chosen by the sender. A
                duplicate changes nothing, so an unacknowledged message can be sent again.
            name: The name under which the handler receives it.
            value: The encoded value.
            by: Who sent it, as for `end_step`.
            now: The time of this step of the machine.
            heard: Its cause.
            vector: Its sender's vector.

        Returns:
            False if the message is a duplicate.

        Raises:
            Refused: ``UnknownTask``, ``Ended``, ``MailboxClosed``, ``TooLarge``, ``KeyConflict``
                if the id was used for another message, or ``Busy`` if the mailbox is full. Nothing
                has changed.
        """
        letter = mailbox.letter_of(message_id, name, value, by, now.wall_ns, heard, vector)
        there = self._known(task)
        steps = steps_of(there)
        if mailbox.is_repeat(letter, steps.letter_by_id(message_id)):
            return False
        is_awaited = steps.receiver(name) is not None
        mailbox.check_new(task, there.state, mailbox.summary_of(steps), letter, is_awaited)
        if self._store.steps_bytes + len(value) > self._parameters.histories_bytes:
            raise busy(
                "the step histories of the tasks here have reached their total size limit: try "
                "again when some have ended"
            )
        # Replicate the task: unlike a client with its input, the sender keeps no copy.
        self._local.replicate(there)
        there.steps = steps
        self.deliver(there, letter, now)
        return True

    def deliver(self, task: Task, letter: StepSnapshot, now: Now) -> None:
        """Give a message to the oldest step that waits for its name, or store it."""
        steps = task.steps
        assert steps is not None, "one-step-a-place: a message for a task without steps"
        receiver = steps.receiver(letter.label)
        stored = letter if receiver is None else taken_of(letter, task)
        before = steps.size
        steps.post(stored)
        self._store.steps_bytes += steps.size - before
        if receiver is None:
            record = StepsRecorded(now.wall_ns, task.id, (letter,))
            self._outbox.record(task, record)
            return
        ended = msgspec.structs.replace(
            receiver, state=DONE, value=letter.value, ended_wall_ns=now.wall_ns, due_wall_ns=0,
            source=letter.place, by=letter.by, heard=letter.heard,
        )  # fmt: skip
        self._hear(task, letter, now)
        self._end_outside(task, ended, now, stored)

    def _hear(self, task: Task, letter: StepSnapshot, now: Now) -> None:
        """Have what a task starts from now on follow from the message that it receives."""
        self._set_cause(task, after_message(task.envelope.cause, letter.heard), now)
        self._outcomes.depend(task, letter.vector, now)
        if len(steps_of(task).taken) >= MAIL_LIMIT:
            text = (
                f"it remembers the keys of only its last {MAIL_LIMIT} messages, so an older one "
                "that is sent again is received again: recognise such repeats in the handler"
            )
            self._outcomes.warn(task, (text,), now)

    def end_rest(self, task: Task, place: str, is_over: bool, writes: bytes, now: Now) -> None:
        """End the step in which a task waits for a posted chain, with the result `is_over`.

        `writes` is the version vector of the chain's blackboard writes, which the task's later
        calls then have to see.
        """
        self._set_cause(task, after_rest(task.envelope.cause, writes), now)
        self.end_step(task.id, place, DONE, msgspec.Raw(encode(is_over)), now=now)

    def _set_cause(self, task: Task, cause: bytes, now: Now) -> None:
        if cause != task.envelope.cause:
            task.envelope = envelope = msgspec.structs.replace(task.envelope, cause=cause)
            self._outbox.record(task, StepsRecorded(now.wall_ns, task.id, (), envelope=envelope))

    # Time.

    def wake(self, now: Now) -> None:
        """End a batch of the sleeps, questions and other waits whose time is up.

        A step is due by the monotonic clock or by the wall clock, whichever is first.

        Only the wall clock counts the time during which this host or this peer was stopped.
        """
        self._looked = now
        for _ in range(self._parameters.portion_tasks):
            if self._clock and self._clock[0][0] <= now.wall_ns:
                due, _, task, place = heapq.heappop(self._clock)
            elif self._patience and self._patience[0][0] <= now.monotonic_ns:
                _, _, task, place, due = heapq.heappop(self._patience)
            else:
                return
            self._time_out(due, task, place, now)

    def _timed(self, due: int, task: Task, place: str) -> StepSnapshot | None:
        """Return the step of a timer entry, or None if the entry is stale."""
        if task.state not in UNFINISHED or task.steps is None:
            return None
        step = task.steps.by_place.get(place)
        return step if step is not None and (step.state, step.due_wall_ns) == (OPEN, due) else None

    def _time_out(self, due: int, task: Task, place: str, now: Now) -> None:
        step = self._timed(due, task, place)
        if step is None:
            return
        state, value, kind, text = DONE, NIL, "", ""
        if step.kind == ASK:
            default = body_of(Step(step.place, ASK, step.label, step.body))
            assert isinstance(default, Question), "one-step-a-place: a question that is none"
            if default.default:
                value = default.default[0].copy()
            else:
                state, kind, text = FAILED, "Unanswered", f"nobody answered in time: {step.label}"
        elif step.kind == RECEIVE:
            state, kind, text = FAILED, "Expired", f"no message {step.label!r} came in time"
        ended = msgspec.structs.replace(
            step, state=state, value=value, error_kind=kind, error_message=text,
            body=ended_body(step), ended_wall_ns=now.wall_ns, due_wall_ns=0,
        )  # fmt: skip
        self._end_outside(task, ended, now)

    def work_lists(self) -> WorkLists:
        """Return the timers."""
        return self._clock, self._patience

    def deadline(self) -> int:
        """Return when the timer of a sleep, a question or another open step is next checked."""
        least = NEVER
        while self._clock and self._timed(self._clock[0][0], *self._clock[0][2:]) is None:
            heapq.heappop(self._clock)
        if self._clock:
            left = max(0, self._clock[0][0] - self._looked.wall_ns)
            least = min(least, self._looked.monotonic_ns + min(left, CLOCK_LOOK_NS))
        while self._patience and self._timed(self._patience[0][4], *self._patience[0][2:4]) is None:
            heapq.heappop(self._patience)
        return min(least, self._patience[0][0]) if self._patience else least

    def looked(self, now: Now) -> None:
        """Store the current time, by which `deadline` converts wall-clock timers to monotonic time.

        Call this at the end of each step of the machine.
        """
        self._looked = now

    def restored(self, tasks: Collection[Task], now: Now) -> None:
        """Restart the timers of restored tasks."""
        self._looked = now
        for task in tasks:
            if task.state in UNFINISHED and task.steps is not None:
                for place in task.steps.open:
                    self._time(task, task.steps.by_place[place], now)

    def check(self) -> None:
        """Assert that tasks wait only for open steps, and that each history is consistent."""
        for task in self._store.tasks.values():
            steps = task.steps
            if steps is None:
                continue
            steps.check()
            if task.state == WAITING:
                closed = [place for place in steps.awaited if place not in steps.open]
                assert not closed, "awaited-step-wakes: it waits for what has ended"


def taken_of(letter: StepSnapshot, task: Task) -> StepSnapshot:
    """Return a message marked as received. Only for a plain handler does it keep its value.

    Such a handler may need the value again in a retry.
    """
    value = NIL if task.envelope.is_workflow else letter.value
    return msgspec.structs.replace(letter, state=DONE, value=value, vector=b"")
