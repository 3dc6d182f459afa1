"""Sends attempts the state of their steps, on request and when steps end.

Invariants:
    ends-are-told: the end of a step is reported to an attempt that asked for it, in the same step
        of the machine in which it happened.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.result_watchers import ResultWatchers
from protocols.tasks.messages import BATCH_LIMIT, OPEN, FollowTasks, StepsTold, StepTold
from protocols.tasks.parameters import PAGE_BYTES
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.state.pauses import Pauses
from protocols.tasks.state.steps import told_bytes, told_of
from protocols.tasks.state.task import Task


class StepReplies(Part):
    """Tells running attempts the state of their steps, on request and when those steps end."""

    def __init__(self, context: LeaderContext, watchers: ResultWatchers, pauses: Pauses) -> None:
        self._watchers = watchers
        self._pauses = pauses
        self._outbox = context.outbox
        self._news: dict[Task, dict[str, None]] = {}
        """The places whose ends are still to be reported to each task's current attempt."""

    def answer(self, task: Task, link: bytes, number: int, places: Iterable[str]) -> None:
        """Answer a request. Results that do not fit are reported as open, and follow separately.

        A worker that asks for a call becomes a follower of its child. If `number` is 0, only ended
        steps are reported.
        """
        assert task.current is not None, "one-attempt-out: nobody asks"
        steps = task.steps
        told: list[StepTold] = []
        late: list[str] = []
        size = 0
        for place in places:
            assert steps is not None, "one-step-a-place: a place without steps"
            step = steps.by_place[place]
            size += told_bytes(step)
            if step.state == OPEN:
                if step.child:
                    self._watchers.add(link, step.child)
                if number:
                    told.append(told_of(step))
            elif told and size > PAGE_BYTES:
                told.append(StepTold(place, step.kind, step.label, OPEN, task=step.child))
                if step.child:
                    late.append(step.child)
                else:
                    self.add(task, place)
            else:
                told.append(told_of(step))
        self._send(task, link, task.current.number, number, told)
        if late:
            self._watchers.asked(link, FollowTasks(tuple(late)))

    def _send(self, task: Task, to: bytes, attempt: int, number: int, told: list[StepTold]) -> None:
        if self._pauses.by_target and self._pauses.of(task) is not None:
            told = [replace(step, is_paused=True) for step in told]
        vector, sources = task.envelope.vector, task.envelope.sources
        reply = StepsTold(task.id, attempt, number, tuple(told), vector=vector, sources=sources)
        self._outbox.send_about(task, to, reply)

    def add(self, task: Task, place: str) -> None:
        """Queue the end of a step for the current attempt."""
        self._news.setdefault(task, {})[place] = None

    def work_lists(self) -> WorkLists:
        """Return the steps whose ends have yet to be reported."""
        return (self._news,)

    def finish_input(self) -> None:
        """Report to current attempts which of their requested steps have ended."""
        news = self._news.copy()
        self._news.clear()
        for task, places in news.items():
            attempt, steps = task.current, task.steps
            if attempt is None or steps is None:
                continue
            told: list[StepTold] = []
            size = 0
            for place in places:
                step = steps.by_place.get(place)
                if step is None:
                    continue
                more = told_bytes(step)
                if told and (size + more > PAGE_BYTES or len(told) >= BATCH_LIMIT):
                    self._send(task, attempt.peer, attempt.number, 0, told)
                    told, size = [], 0
                told.append(told_of(step))
                size += more
            if told:
                self._send(task, attempt.peer, attempt.number, 0, told)

    def check(self) -> None:
        """Assert that each step's end has been reported to the attempt that asked for it."""
        assert not self._news, "ends-are-told: some wait"
