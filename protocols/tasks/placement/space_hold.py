"""Keeps tasks from starting while a replica of their partition has no room for their results.

Only top-level tasks that have never run are held, because running work has to finish before it can
be deleted. Calls to actors go on too, because running work may be behind them in a mailbox.

The queue itself may be what fills the store, and then waiting frees nothing. So each skill still
starts one task at a time, a *probe*, until a full store has grown by `GROWTH_PERCENT` of its limit.
That allowance is renewed when the last probe has given space back: its result is smaller than the
input that it replaced, or it has been deleted. None of this is stored, so a new leader probes anew.
"""

from collections.abc import Callable

from mesh.definitions.limits import PEOPLE
from protocols.machine import SECOND_NS, Now
from protocols.signals import SpaceReported
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import DONE
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.state.schedule import SCHEDULE
from protocols.tasks.state.task import RUNNING, Task

GROWTH_PERCENT = 1
LOOK_NS = SECOND_NS
"""How often the leader looks for room while it holds tasks."""


class _Line:
    """The held tasks of one skill.

    Attributes:
        invited: Those that may pass the gate. The first of them to get a slot is the next probe.
        probe: The latest probe, while it runs. `input_bytes` is the size of its input.
        latest: The id and the partition of the latest probe.
        least_used: The lowest use of each full peer since the allowance was renewed.
    """

    def __init__(self) -> None:
        self.waiting: dict[Task, None] = {}
        self.invited: dict[Task, None] = {}
        self.probe: Task | None = None
        self.probed_at = NEVER
        self.input_bytes = 0
        self.latest: tuple[str, int] | None = None
        self.least_used: dict[bytes, int] = {}


class SpaceHold(TimedPart):
    """Decides which of one leader's tasks wait at the gate for disk space.

    Attributes:
        exhausted: The peers that have no room. Hot paths test for any before they call a method.
        lines: The skills that have had tasks held during this shortage.
    """

    def __init__(
        self,
        context: LeaderContext,
        recheck: Callable[[list[Task]], None],
        recheck_all: Callable[[], None],
    ) -> None:
        self._leaders = context.leaders
        self._partitions = context.partitions
        self._recheck = recheck
        self._recheck_all = recheck_all
        self._held_in: set[int] = set()
        self.exhausted = context.leaders.exhausted
        self.lines: dict[str, _Line] = {}
        self.due = NEVER

    def cause(self, task: Task) -> SpaceReported | None:
        """Return the report of a full disk that keeps a task from starting, or else None.

        Only top-level tasks that have never run wait, and only for their partition's replicas.
        """
        envelope = task.envelope
        if envelope.parent or task.attempts or task.is_resuming:
            return None
        if task.bounds.turn is not None or envelope.skill in (PEOPLE, SCHEDULE):
            return None
        return self._leaders.exhausted_replica(task.partition)

    @property
    def is_everywhere(self) -> bool:
        """Whether every partition that is led here has a replica with a full disk."""
        return all(map(self._leaders.exhausted_replica, self._partitions.by_number))

    def is_invited(self, task: Task) -> bool:
        """Return whether a task was chosen as a probe, which may start although a disk is full."""
        line = self.lines.get(task.envelope.skill)
        return line is not None and task in line.invited

    def hold(self, task: Task, now: Now) -> None:
        """Hold a task until there is disk space, or until it is chosen as the next probe."""
        self.lines.setdefault(task.envelope.skill, _Line()).waiting[task] = None
        self._held_in.add(task.partition)
        self.due = min(self.due, now.monotonic_ns + LOOK_NS)

    def may_start(self, task: Task, now: Now) -> bool:
        """Return whether disk space lets a task start now.

        Of the tasks that a full disk holds up (see `cause`), only a chosen one of each skill (a
        *probe*) may start at a time. It is recorded as that probe here.
        """
        if self.cause(task) is None:
            return True
        if not self.is_invited(task):
            return False
        line = self.lines[task.envelope.skill]
        del line.invited[task]
        # The tasks of a batch are all checked before the first of them is running.
        if line.probed_at == now.monotonic_ns or not self._may_probe(line):
            return False
        line.probed_at = now.monotonic_ns
        line.probe, line.input_bytes = task, len(task.input)
        line.latest = (task.id, task.partition)
        return True

    def touch(self, task: Task) -> None:
        """Schedule a check if the changed task is the one that may run despite a full disk.

        Once that task (the probe) has ended, the next task of its skill may be let through.
        """
        line = self.lines.get(task.envelope.skill)
        if line is not None and task is line.probe:
            self.due = 0

    def forget(self, task: Task) -> None:
        """Forget a task that no longer waits in memory."""
        if (line := self.lines.get(task.envelope.skill)) is not None:
            line.waiting.pop(task, None)
            line.invited.pop(task, None)

    def wake(self, now: Now) -> None:
        """Release the tasks whose partitions have disk space again.

        Where a disk is still full, let one task of each skill (a probe) start if that is allowed.
        """
        if now.monotonic_ns < self.due:
            return
        still_full = set(filter(self._leaders.exhausted_replica, self._held_in))
        if still_full != self._held_in:
            self._held_in = still_full
            self._recheck_all()
            for line in self.lines.values():
                line.waiting.clear()
        if not still_full:
            self.lines.clear()
        for line in self.lines.values():
            if self._may_probe(line) and line.waiting:
                task = next(iter(line.waiting))
                line.invited[task] = line.waiting.pop(task)
                self._recheck([task])
        self.due = now.monotonic_ns + LOOK_NS if self.lines else NEVER

    def _may_probe(self, line: _Line) -> bool:
        if (probe := line.probe) is not None:
            if probe.state == RUNNING and probe.current and not probe.current.is_parked:
                return False
            line.probe = None
            kept = len(probe.input) + len(probe.value)
            if probe.state == DONE and probe.steps is None and kept < line.input_bytes:
                line.latest = None
        if line.latest is None or not self._partitions.has(*line.latest):
            line.least_used.clear()
        for peer, report in self.exhausted.items():
            used = report.use.used_bytes
            least = line.least_used[peer] = min(used, line.least_used.get(peer, used))
            if 100 * (used - least) > GROWTH_PERCENT * report.use.limit_bytes:
                return False
        return True
