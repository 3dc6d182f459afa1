"""Tells attempts how the steps stand that they had kept: when they ask, and when more have ended.

Invariants:
    ends-are-told: a step's end is told in the step of the machine in which it came, to an attempt
        that asked for it.
"""

from collections.abc import Iterable

from protocols.tasks.lifecycle.followers import Followers
from protocols.tasks.messages import BATCH_LIMIT, OPEN, FollowTasks, StepsTold, StepTold
from protocols.tasks.parameters import PAGE_BYTES
from protocols.tasks.state.commit_outbox import CustodianOutbox
from protocols.tasks.state.steps import told_bytes, told_of
from protocols.tasks.state.task import Task


class Telling:
    """What one custodian tells the attempts at its tasks of their steps."""

    def __init__(self, followers: Followers, outbox: CustodianOutbox) -> None:
        self._followers = followers
        self._outbox = outbox
        self._news: dict[Task, dict[str, None]] = {}
        """Places whose ends the current attempt is to be told."""

    def answer(self, task: Task, link: bytes, number: int, places: Iterable[str]) -> None:
        """Answers a request. What does not fit into a message follows, and is open until then.

        Whoever asks for a call follows its child. Without a number only ends are told.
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
                    self._followers.add(link, step.child)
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
        self._outbox.send(link, StepsTold(task.id, task.current.number, number, tuple(told)))
        if late:
            self._followers.asked(link, FollowTasks(tuple(late)))

    def add(self, task: Task, place: str) -> None:
        """The current attempt is to be told how this step ended."""
        self._news.setdefault(task, {})[place] = None

    def end_step(self) -> None:
        """Tells current attempts which of the steps that they asked for have ended."""
        if not self._news:
            return
        news, self._news = self._news, {}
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
                    self._outbox.send(
                        attempt.peer, StepsTold(task.id, attempt.number, 0, tuple(told))
                    )
                    told, size = [], 0
                told.append(told_of(step))
                size += more
            if told:
                self._outbox.send(attempt.peer, StepsTold(task.id, attempt.number, 0, tuple(told)))

    def check(self) -> None:
        """Asserts what is said on top."""
        assert not self._news, "ends-are-told: some wait"
