"""A request of a running attempt that a feature answers, at once or later."""

import msgspec

from protocols.tasks.messages import DONE, StepsTold, StepsWanted, StepTold
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.task import Task
from protocols.wire import encode


class AttemptRequest:
    """A running attempt's request, such as for a reservation or for a read of an actor's memory.

    The worker repeats it until it is answered. It is not recorded as a step.
    """

    def __init__(self, task: Task, link: bytes, message: StepsWanted, outbox: CommitOutbox) -> None:
        self.task, self.attempt = task, message.attempt
        self.key = (task, message.attempt, message.number)
        (self.step,) = message.steps
        self._attempt = task.current
        self._link = link
        self._outbox = outbox

    @property
    def is_live(self) -> bool:
        """Whether the attempt that asked is still the task's current attempt."""
        return self.task.current is self._attempt

    def reply(self, value: object) -> None:
        """Send `value` to the attempt's worker, for a request that never makes its task wait."""
        step = self.step
        told = StepTold(step.place, step.kind, step.label, DONE, msgspec.Raw(encode(value)))
        self._tell(StepsTold(self.task.id, *self.key[1:], (told,)))

    def answer(self, value: object = None) -> None:
        """Grant the request, which ends its task's wait, and send `value` to the worker."""
        self.task.waits_for = ""
        self.reply(value)

    def refuse(self, kind: str, message: str) -> None:
        """Refuse the request, which ends its task's wait."""
        self.task.waits_for = ""
        self._tell(StepsTold(self.task.id, *self.key[1:], (), kind, message))

    def _tell(self, told: StepsTold) -> None:
        self._outbox.send_about(self.task, self._link, told)
