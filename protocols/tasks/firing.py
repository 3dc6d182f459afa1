"""Fires schedules: the new task and the schedule's new time are records of one step.

Whoever takes a schedule over has both or neither. Before its first firing a schedule claims its
name in the ordered log, so of two with one name, or one that two custodians accepted, one goes on.

Invariants:
    fired-once: a schedule fires for times after the last that it fired for, and for no others.
"""

import hashlib

from mesh.cron import next_after
from mesh.limits import SCHEDULES_PREFIX
from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.tasks.gate import Gate
from protocols.tasks.outcomes import Outcomes
from protocols.tasks.promoting import Promotion
from protocols.tasks.registers import Register, Registers
from protocols.tasks.schedule import Schedule, schedule_of
from protocols.tasks.submission import Submissions
from protocols.tasks.task import FAILED, Task
from protocols.wire import encode

GRACE_NS = 60 * SECOND_NS
"""A time is missed when it has been over for so long."""
CLAIM_NS = 30 * SECOND_NS
"""A schedule that has not got its name so long after it was accepted never will."""
LOOK_NS = SECOND_NS // 50
AGAIN_NS = SECOND_NS
BURST = 100
"""Missed times that are made up in a second."""


class _Name(Register):
    """The key that says which task is the schedule of a name."""

    def __init__(self, key: str) -> None:
        super().__init__(key)
        self.claims: dict[str, str | None] = {}
        """Who wants the name, and in whose place."""
        self.verdicts: dict[str, bool] = {}
        self.why = "the electors"
        self._proposed: list[str] = []

    def propose(self, time_ms: int) -> bytes | None:
        self._proposed = list(self.claims)
        owner = self.read(str, "") or None
        heir = next((who for who, former in self.claims.items() if former == owner), None)
        return self.value if heir is None else encode(heir)

    def agreed(self, now: int) -> None:
        for who in self._proposed:
            self.claims.pop(who, None)
            self.verdicts[who] = self.value == encode(who)

    def stalled(self, why: str, may_have_changed: bool) -> None:
        self.why = why


class Firing:
    """The schedules of one custodian."""

    def __init__(
        self,
        gate: Gate,
        registers: Registers,
        submissions: Submissions,
        outcomes: Outcomes,
        promotion: Promotion,
    ) -> None:
        self._gate = gate
        self._registers = registers
        self._submissions = submissions
        self._outcomes = outcomes
        self._promotion = promotion

    def fire(self, task: Task, now: Now) -> int:
        """Submits what is due; returns the wall time to look again, 0 where it has ended."""
        try:
            schedule = schedule_of(task.input)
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
            return now.wall_ns + AGAIN_NS

    def _has_name(self, task: Task, schedule: Schedule, now: Now) -> bool:
        key, who = SCHEDULES_PREFIX + schedule.name, f"{task.id} {task.accepted_wall}"
        name = self._registers.find(key, _Name) or _Name(key)
        if name.verdicts.get(who):
            self._gate.note(task, fired_wall_ns=task.accepted_wall)
            return True
        if who in name.verdicts:
            raise Refused("NameTaken", f"another schedule was just named {schedule.name!r}")
        if now.wall_ns - task.accepted_wall > CLAIM_NS:
            name.claims.pop(who, None)
            raise Refused("NoQuorum", f"it waited in vain for {name.why}; add it again")
        if who not in name.claims:
            name.claims[who] = schedule.replaces
            self._registers.want(name)
        task.waits_for = name.why
        return False

    def _fire(self, task: Task, schedule: Schedule, now: Now) -> int:
        task.waits_for = "its time"
        for _ in range(BURST):
            after = task.account.fired_wall_ns
            if schedule.missed == "skip":
                after = max(after, now.wall_ns - GRACE_NS)
            second = next_after(schedule.cron, schedule.zone, after // SECOND_NS)
            task.due_wall = due = second * SECOND_NS
            assert due > task.account.fired_wall_ns, "fired-once: its time goes back"
            if due > now.wall_ns:
                return due
            key = f"schedule/{schedule.name}/{second}/{task.id}"
            trace = hashlib.blake2b(key.encode(), digest_size=16).hexdigest()
            spec = schedule.spec(key, f"00-{trace}-{trace[:16]}-01")
            if self._submissions.call((spec,), now) is None:
                break  # the skill's spec is on its way
            until = due if schedule.missed == "all" else now.wall_ns
            self._gate.note(task, fired_wall_ns=until, fired=task.account.fired + 1)
            self._promotion.want(task)
        return now.wall_ns + AGAIN_NS
