"""Fires schedules. The new task and the schedule's new time are written in one commit.

The next leader therefore has both or neither. Before it first fires, a schedule claims the register
of its name, so only one of two schedules with the same name survives.

The overlap policy decides what happens when a run is due while the previous one has not ended: the
run starts anyway, is skipped, or joins a queue in the schedule's account. Triggered runs go through
the same queue, and are the only runs that start while the schedule is paused.

Invariants:
    fired-once: a schedule fires only for times after the last time that it fired for, unless
        the clock had jumped there and has come back.
"""

from typing import Any

import msgspec

from mesh.definitions.cron import next_after
from mesh.definitions.limits import SCHEDULES_PREFIX
from protocols.errors import Refused
from protocols.limits.registers import Register, Registers
from protocols.machine import SECOND_NS, Now
from protocols.majority_clock import DOUBT_NS
from protocols.tasks.bounds import SCHEDULE_QUEUE_LIMIT, QueuedRun, ScheduleState
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.messages import ANY_PARTITION
from protocols.tasks.placement.gate import Gate
from protocols.tasks.rows.tables import decoded
from protocols.tasks.state.schedule import Schedule, current_schedule, state_of
from protocols.tasks.state.task import FAILED, UNFINISHED, Task
from protocols.wire import encode

GRACE_NS = 60 * SECOND_NS
"""A scheduled time counts as missed once it is this far in the past."""
CLAIM_NS = 30 * SECOND_NS
"""A schedule fails if it has not claimed its name this long after it was accepted."""
LOOK_NS = SECOND_NS // 50
AGAIN_NS = SECOND_NS
PAUSED_NS = 86_400 * SECOND_NS
JUMP_LASTS_NS = 86_400 * SECOND_NS
"""A jump by which a schedule has fired for longer than this counts as right."""
BURST = 100
"""The maximum number of missed times that are caught up in one second."""


class _Name(Register):
    """The register that says which task is the schedule with a given name."""

    def __init__(self, key: str) -> None:
        super().__init__(key)
        self.claims: dict[str, str | None] = {}
        """The schedules that claim the name, each with the owner that it expects to replace."""
        self.verdicts: dict[str, bool] = {}
        self.why = "its name"
        self._proposed: list[str] = []

    def propose(self, time_ms: int) -> bytes | None:
        self._proposed = list(self.claims)
        owner = decoded(self.value, str, "") or None
        heir = next((who for who, former in self.claims.items() if former == owner), None)
        return self.value if heir is None else encode(heir)

    def agreed(self, now: int) -> None:
        # Compare only the ids. A submission whose commit was lost is accepted again with a later
        # time.
        owner = decoded(self.value, str, "").partition(" ")[0]
        for who in self._proposed:
            self.claims.pop(who, None)
            self.verdicts[who] = owner == who.partition(" ")[0]

    def doubted(self) -> None:
        """Ignore a swap's unknown outcome, because a claim can safely be repeated."""

    def stalled(self, why: str) -> None:
        self.why = why


class ScheduleFiring:
    """Fires the schedules of one leader."""

    def __init__(
        self,
        context: LeaderContext,
        gate: Gate,
        registers: Registers,
        submissions: Submissions,
        outcomes: Outcomes,
    ) -> None:
        self._leaders = context.leaders
        self._store = context.store
        self._partitions = context.partitions
        self._gate = gate
        self._registers = registers
        self._submissions = submissions
        self._outcomes = outcomes

    def fire(self, task: Task, now: Now) -> int:
        """Submit or queue a schedule's due runs, and return the wall time of its next check.

        Return 0 if the schedule itself has failed, because it is invalid or could not get its name.
        A run that is refused is tried again.
        """
        try:
            schedule = current_schedule(task)
            if not task.account.fired_wall_ns and not self._has_name(task, schedule, now):
                return now.wall_ns + LOOK_NS
        except (ValueError, Refused) as error:
            why = error if isinstance(error, Refused) else Refused("InvalidInput", str(error))
            self._outcomes.end(task, FAILED, why.kind, why.message, now, None)
            return 0
        try:
            return self._fire(task, schedule, now)
        except (ValueError, Refused) as error:
            task.waits_for = f"its task to be accepted: {error}"
            if schedule.version and getattr(error, "kind", "") == "UnknownSkill":
                task.waits_for += "; `mesh schedule edit NAME --skill SKILL` drops the version"
            return _next_multiple(AGAIN_NS, now)

    def is_running(self, state: ScheduleState) -> bool:
        """Return whether the task that a schedule last submitted is still open."""
        last = self._store.tasks.get(state.last_task)
        if last is not None or not state.last_task:
            return last is not None and last.state in UNFINISHED
        found = self._partitions.paged_out(state.last_task, ANY_PARTITION)
        return found is not None and found[1].state in UNFINISHED

    def _has_name(self, task: Task, schedule: Schedule, now: Now) -> bool:
        key, who = SCHEDULES_PREFIX + schedule.name, f"{task.id} {task.accepted_wall}"
        name = self._registers.find(key, _Name) or _Name(key)
        if name.verdicts.get(who):
            self._gate.note(task, fired_wall_ns=task.accepted_wall)
            return True
        if who in name.verdicts:
            raise Refused(
                "NameTaken",
                f"another schedule was just named {schedule.name!r}; choose another name",
            )
        if now.wall_ns - task.accepted_wall > CLAIM_NS:
            name.claims.pop(who, None)
            raise Refused(
                "NoQuorum",
                f"the schedule was not added, because it timed out waiting for {name.why}; add it "
                "again",
            )
        if who not in name.claims:
            name.claims[who] = schedule.replaces
            self._registers.want(name)
        task.waits_for = name.why
        return False

    def _follow_jump(self, task: Task, now: Now) -> None:
        """Note an unconfirmed jump ahead, and return to the present if it has been taken back."""
        fired, jump = task.account.fired_wall_ns, state_of(task).jump
        if jump is not None and fired > jump[1] + JUMP_LASTS_NS:
            jump = None
        if jump is not None and jump[0] - GRACE_NS <= now.wall_ns < fired - GRACE_NS:
            self._gate.note(task, fired_wall_ns=max(jump[0], now.wall_ns))
            jump = None
        if now.doubt_ns and (jump is None or now.wall_ns > jump[1] + DOUBT_NS):
            jump = (min(fired, now.certain_wall_ns), now.wall_ns)
        if jump != state_of(task).jump:
            self._change(task, jump=jump)

    def _fire(self, task: Task, schedule: Schedule, now: Now) -> int:
        self._follow_jump(task, now)
        for _ in range(BURST):
            state = state_of(task)
            task.due_wall = due = 0 if state.is_paused else _next_due(task, schedule, now)
            self._store.touch(task)
            task.waits_for = "somebody to resume it" if state.is_paused else "its time"
            is_blocked = schedule.overlap != "allow" and self.is_running(state)
            queued = next((run for run in state.queue if run.trigger or not state.is_paused), None)
            if queued is not None and not is_blocked:
                if not self._start(task, schedule, queued, now):
                    break
                self._change(task, queue=tuple([run for run in state.queue if run != queued]))
                continue
            if queued is not None:
                task.waits_for = f"its previous run, task {state.last_task}"
            if state.is_paused or due > now.wall_ns:
                if queued is not None:
                    break
                return due or _next_multiple(PAUSED_NS, now)
            run = QueuedRun(due // SECOND_NS)
            if not is_blocked:
                if not self._start(task, schedule, run, now):
                    break
            elif schedule.overlap == "skip":
                self._change(task, skipped=state.skipped + 1)
            elif len(state.queue) < SCHEDULE_QUEUE_LIMIT:
                self._change(task, queue=(*state.queue, run))
            else:
                break  # The time counts as missed until the queue has room.
            self._gate.note(task, fired_wall_ns=due if schedule.missed == "all" else now.wall_ns)
        return _next_multiple(AGAIN_NS, now)

    def _start(self, task: Task, schedule: Schedule, run: QueuedRun, now: Now) -> bool:
        """Submit the task of a run. Return False while the skill's spec is being fetched."""
        self._leaders.require_space((task.partition,))
        started = self._submissions.call(task, (schedule.run_spec(task, run),), now)
        if started is not None:
            self._gate.note(task, fired=task.account.fired + 1)
            self._change(task, last_task=started[0])
        return started is not None

    def _change(self, task: Task, **changes: Any) -> None:
        self._gate.note(task, schedule=msgspec.structs.replace(state_of(task), **changes))


def _next_due(task: Task, schedule: Schedule, now: Now) -> int:
    """Return the first scheduled time that has not been handled yet."""
    after = task.account.fired_wall_ns
    if schedule.missed == "skip":
        after = max(after, now.wall_ns - GRACE_NS)
    due = next_after(schedule.cron, schedule.zone, after // SECOND_NS) * SECOND_NS
    assert due > task.account.fired_wall_ns, "fired-once: its time goes back"
    return due


def _next_multiple(period_ns: int, now: Now) -> int:
    """Return the next wall time that is a multiple of a period.

    Each request to a schedule leaves an extra timer behind. Timers at round times merge.
    """
    return now.wall_ns - now.wall_ns % period_ns + period_ns
