"""Shows the touched tasks to the observers, and lets those that pass all checks out of the gate.

A *round* takes the tasks that were touched since the last one. An observer or a check may end a
task, or touch others, so `phases.py` repeats rounds until none is touched. See
docs/design/tasks.md#the-gate.
"""

from protocols.machine import Now
from protocols.tasks.check_table import reader_of
from protocols.tasks.context import LeaderContext
from protocols.tasks.dispatch.loops import Loops
from protocols.tasks.dispatch.staying_costs import StayingCosts
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.versions import Versions
from protocols.tasks.state.task import ACCEPTED, Task


class GateRounds(Part):
    """Runs the observers and the table of checks for one leader's tasks."""

    def __init__(
        self,
        context: LeaderContext,
        gate: Gate,
        versions: Versions,
        loops: Loops,
        staying_costs: StayingCosts,
    ) -> None:
        self._hooks = context.hooks
        self._gate = gate
        self._versions = versions
        self._loops = loops
        self._staying_costs = staying_costs

    def run(self, now: Now) -> None:
        """Run one round."""
        gate, hooks = self._gate, self._hooks
        for part in hooks.gate_parts:
            part.before_observers(now)
        touched = tuple(gate.touched)
        gate.touched.clear()
        # Handle ended and running tasks first, because they decide whether waiting ones can start.
        for task in touched:
            self._observe(task, now)
        for part in hooks.gate_parts:
            part.before_checks(now)
        for task in touched:
            if task in gate.held and task.state == ACCEPTED and hooks.checks.admits(task, now):
                self._let_through(task, now)
            elif task.waits_for:
                gate.backlog.note_held(task)

    def finish(self, now: Now) -> None:
        """Store the accounts that the rounds have changed, and have the timers set."""
        self._gate.write()
        for part in self._hooks.gate_parts:
            part.after_rounds(now)

    def _observe(self, task: Task, now: Now) -> None:
        if task.state != ACCEPTED:
            self._gate.held.pop(task, None)
            self._gate.sent_back.pop(task, None)
            if self._gate.space.lines:
                self._gate.space.forget(task)
        if (
            task.current is None
            and task.attempts
            and task not in self._gate.held
            and task not in self._gate.followed
            and not task.turn.ticket
        ):
            task.waits_for = ""
        bounds = task.bounds
        for bound, look in self._hooks.observers:
            if not bound or reader_of(bound)(bounds):
                look(task, now)
        if task.account.nth:
            self._loops.count(task)

    def _let_through(self, task: Task, now: Now) -> None:
        """Queue a task, in another version if its own has been replaced."""
        self._versions.follow_host(task, now)
        if task.kept_until:
            self._staying_costs.admitted(task, now)
        self._gate.open(task)

    def work_lists(self) -> WorkLists:
        """Return the touched tasks."""
        return (self._gate.touched,)

    def deadline(self) -> int:
        """Return when the touched tasks need their round."""
        return 0 if self._gate.touched else NEVER

    def check(self) -> None:
        """Assert the invariants of the gate."""
        self._gate.check()
