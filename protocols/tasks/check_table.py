"""The checks that a task must pass before each attempt, in one ordered table.

The table has stages. At each, the engine's own checks (`dispatch/readiness.py`) come first, and
then those of the features, in the order of `protocols/features`. The first check that does not
admit a task keeps it at the gate, and all later ones are asked to take back what they have given
it. A task that is touched goes through the whole table again, so a check must be safe to repeat.
"""

from bisect import insort
from collections.abc import Callable
from enum import IntEnum, auto
from functools import cache
from operator import attrgetter
from typing import NamedTuple

from protocols.machine import Now
from protocols.tasks.state.task import Task

reader_of = cache(attrgetter)
"""Returns the function that reads a path in `Bounds`. It cannot be pickled, so no row holds it."""


class Stage(IntEnum):
    """The places in the table, in their order."""

    ARRIVAL = auto()
    """This peer may decide about the task, and a worker has to run it, sooner or later."""
    START = auto()
    """Its start time has come, and so has whatever else it has to follow."""
    INPUT = auto()
    """Its version and its input are settled, so a check may take a lock."""
    UNDO = auto()
    """No stopped attempt can overtake its undo steps."""
    PAUSE = auto()
    """No operator has paused it."""
    SPACE = auto()
    """The disks have room for it."""
    SHORTCUT = auto()
    """It cannot end at once, without a slot. One that can need not wait behind the backlog."""
    BACKLOG = auto()
    """It is near the front of its lane, and it is not part of a loop."""
    LIMITS = auto()
    """It has all that its attempt will use up."""
    SLOT = auto()
    """It has left the gate, and is offered a slot. A task that fails here goes back to the gate."""
    LAST = auto()
    """Nothing else keeps it from taking that slot."""


class Check(NamedTuple):
    """A condition that a task must meet before each attempt.

    Attributes:
        bound: The field of `Bounds`, or a path such as ``skill.cache_ms``, that is set in the tasks
            to check. Others pay for no call. With "", every task that is at the gate is checked.
        admits: Returns whether the task may go on. If not, it has ended the task, or it has set
            `waits_for` and calls `Gate.recheck` when the wait may be over.
        withdraw: Takes back what `admits` has given a task that an earlier check now holds. It gets
            the stage of that check.
    """

    stage: Stage
    bound: str
    admits: Callable[[Task, Now], bool]
    withdraw: Callable[[Task, Stage, Now], None] | None = None


class CheckTable:
    """The checks that the engine and its features have added.

    Attributes:
        at_slot: The rows of the stages from `SLOT` on, which `Gate.may_run` applies.
    """

    def __init__(self) -> None:
        self._at_gate: list[Check] = []
        self.at_slot: list[Check] = []

    def add(self, *checks: Check) -> None:
        """Put each check at the end of its stage."""
        for check in checks:
            rows = self._at_gate if check.stage < Stage.SLOT else self.at_slot
            insort(rows, check, key=attrgetter("stage"))

    def admits(self, task: Task, now: Now) -> bool:
        """Return whether a task passes all checks at the gate.

        The bounds with which it begins decide which checks apply, even if one of them moves it to
        another version.
        """
        bounds, held_at = task.bounds, None
        for stage, bound, admits, withdraw in self._at_gate:
            if bound and not reader_of(bound)(bounds):
                continue
            if held_at is None:
                held_at = None if admits(task, now) else stage
            elif withdraw is not None:
                withdraw(task, held_at, now)
        return held_at is None
