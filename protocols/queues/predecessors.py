"""Holds a queue's task at the gate until the tasks that it comes `after` are done.

A predecessor may be in any partition, so the leader follows it as a client would. The task's
account records which ones are done, because those may be deleted before the last one ends. One that
has ended otherwise, or that nobody knows, is asked for again from time to time: it may be redriven,
or be submitted later under its key.
"""

from mesh.definitions.limits import NEVER_UNBLOCKED
from protocols.machine import SECOND_NS, Now
from protocols.tasks.events import Settled
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.placement.gate import Gate
from protocols.tasks.routing.result_watches import LEADER, LOST_TRACK, ResultWatches
from protocols.tasks.state.task import DONE, Task

ASK_AGAIN_NS = 5 * SECOND_NS


class Predecessors(TimedPart):
    """Blocks each task of a leader's queues until the tasks that it comes `after` are done."""

    def __init__(self, gate: Gate, watches: ResultWatches) -> None:
        self._gate = gate
        self._watches = watches
        self._waiting: dict[str, dict[Task, None]] = {}
        """The blocked tasks, by predecessor."""
        self._troubles: dict[str, str] = {}
        """How each predecessor that has no result has ended, in words."""
        self._resting: dict[str, None] = {}
        """The predecessors that are not followed until `due`."""
        self.due = NEVER

    def admits(self, task: Task, now: Now) -> bool:
        """Return whether all the tasks that `task` comes `after` have succeeded.

        If not, watch for the ends of the remaining ones, and set `task.waits_for` to a phrase that
        names one of them and counts the others.
        """
        left = _left(task)
        for each in left:
            if each not in self._waiting:
                self._watches.add(LEADER, (each,), b"", now.monotonic_ns)
            blocked = self._waiting.setdefault(each, {})
            blocked[task] = None
            if len(blocked) > 2 * len(self._gate.held):  # Most have been cancelled, or have left.
                self._waiting[each] = {it: None for it in blocked if it in self._gate.held}
        task.waits_for = self._in_words(left) if left else ""
        return not left

    def _in_words(self, left: list[str]) -> str:
        first = next((each for each in left if each in self._troubles), left[0])
        more = f", and {len(left) - 1} more" if len(left) > 1 else ""
        return f"its predecessor {first}{self._troubles.get(first, '')}{more}"

    def note_ends(self, now: Now) -> None:
        """Apply those of the reported ends that are predecessors'."""
        for end in self._watches.for_leader:
            if end.task in self._waiting:
                self._ended(end, now)

    def _ended(self, end: Settled, now: Now) -> None:
        blocked = [task for task in self._waiting.pop(end.task) if task in self._gate.held]
        before = self._troubles.pop(end.task, "")
        self._resting.pop(end.task, None)
        if end.state == DONE:
            for task in blocked:
                done = task.account.after_done | 1 << task.bounds.after.index(end.task)
                self._gate.note(task, after_done=done)
        elif blocked:
            self._waiting[end.task] = dict.fromkeys(blocked)
            self._troubles[end.task] = _trouble_of(end)
            self._resting[end.task] = None
            self.due = min(self.due, now.monotonic_ns + ASK_AGAIN_NS)
        if end.state == DONE or self._troubles.get(end.task) != before:
            self._gate.recheck(blocked)

    def wake(self, now: Now) -> None:
        """Ask again for the predecessors that have no result."""
        if self.due <= now.monotonic_ns:
            self._watches.add(LEADER, self._resting, b"", now.monotonic_ns)
            self._resting.clear()
            self.due = NEVER


def _left(task: Task) -> list[str]:
    done = task.account.after_done
    return [each for at, each in enumerate(task.bounds.after) if not done >> at & 1]


def _trouble_of(end: Settled) -> str:
    if end.error_kind == LOST_TRACK:
        return f", which no peer knows ({NEVER_UNBLOCKED} that one is yet to be submitted)"
    return f", which has ended as {end.state} ({NEVER_UNBLOCKED} that one is redriven)"
