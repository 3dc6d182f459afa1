"""Pauses, resumes, triggers and edits schedules.

Each request is an ordinary message to the schedule's task, so it reaches the leader like any other
message. The message's name is the action. The effect and a digest of the request are stored
together in the task's account before the request is acknowledged, so a repeated request changes
nothing.
"""

import hashlib

import msgspec

from mesh.definitions.cron import next_after
from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.schedules.firing import ScheduleFiring
from protocols.tasks.bounds import (
    SCHEDULE_QUEUE_LIMIT,
    SCHEDULE_REQUESTS_LIMIT,
    QueuedRun,
    ScheduleState,
)
from protocols.tasks.commands import SubmitTasks
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.submission import Checks
from protocols.tasks.messages import ANSWER_LIMIT, PENDING, GivenTaken, MessageGiven, Redirect
from protocols.tasks.placement.gate import AWAITED_RESUME, Gate
from protocols.tasks.state.schedule import Schedule, current_schedule, edited, schedule_of, state_of
from protocols.tasks.state.task import WAITING, Task
from protocols.wire import encode


class _NotYet(Exception):
    """A request cannot be decided yet, so its sender is told to repeat it."""


class ScheduleControl:
    """Carries out users' requests for the schedules of one leader, and has them fired."""

    def __init__(
        self,
        context: LeaderContext,
        gate: Gate,
        firing: ScheduleFiring,
        checks: Checks,
        outcomes: Outcomes,
    ) -> None:
        self._gate = gate
        self._firing = firing
        self._checks = checks
        self._catalogue = context.catalogue
        self._outcomes = outcomes
        self._outbox = context.outbox

    def advance(self, task: Task, now: Now) -> int:
        """Fire a schedule unless its partition is paused. Return when to look again, or 0."""
        # A new schedule has to claim its name in time, even during a pause.
        if task.account.fired_wall_ns and self._gate.is_paused(task):
            task.waits_for = AWAITED_RESUME
            return 0
        return self._firing.fire(task, now)

    def message(self, task: Task, link: bytes, message: MessageGiven, now: Now) -> None:
        """Carry out a request for a schedule that has not ended, and answer its sender."""
        taken = GivenTaken(message.request)
        try:
            self._apply(task, message, now)
        except _NotYet:
            self._outbox.send(link, Redirect(message.request, PENDING), prompt=True)
            return
        except ValueError as error:
            taken = GivenTaken(message.request, "InvalidInput", str(error)[:1000])
        except Refused as refused:
            taken = GivenTaken(message.request, refused.kind, refused.message[:1000])
        self._outbox.send(link, taken)

    def _apply(self, task: Task, message: MessageGiven, now: Now) -> None:
        if not task.account.fired_wall_ns:
            raise _NotYet  # The schedule is still claiming its name.
        said = encode((message.message_id, message.name)) + bytes(message.value)
        request = hashlib.blake2b(said, digest_size=8).hexdigest()
        state, schedule = state_of(task), current_schedule(task)
        if request in state.requests:
            return
        skips_past = False
        match message.name:
            case "pause":
                state = msgspec.structs.replace(state, is_paused=True)
            case "resume":
                skips_past = state.is_paused
                state = msgspec.structs.replace(state, is_paused=False)
            case "trigger":
                self._check_trigger(schedule, state, now)
                run = QueuedRun(now.wall_ns // SECOND_NS, request)
                state = msgspec.structs.replace(state, queue=(*state.queue, run))
            case "edit":
                edits, new = self._edit(task, schedule, message.value, now)
                skips_past = (new.cron, new.zone) != (schedule.cron, schedule.zone)
                state = msgspec.structs.replace(state, edits=edits)
            case _:
                text = f"a schedule takes pause, resume, trigger or edit, not {message.name!r}"
                raise ValueError(text)
        requests = (*state.requests, request)[-SCHEDULE_REQUESTS_LIMIT:]
        self._gate.note(task, schedule=msgspec.structs.replace(state, requests=requests))
        if skips_past:
            self._gate.note(task, fired_wall_ns=max(task.account.fired_wall_ns, now.wall_ns))
        self._gate.write()
        if task.state == WAITING:
            self._outcomes.due(task)

    def _check_trigger(self, schedule: Schedule, state: ScheduleState, now: Now) -> None:
        """Refuse a trigger that could not start a run."""
        if schedule.overlap == "skip" and self._firing.is_running(state):
            raise Refused(
                "Overlap",
                f"the previous run of {schedule.name!r}, task {state.last_task}, has not ended, "
                "and its overlap policy is skip: wait for that task, or cancel it",
            )
        if len(state.queue) >= SCHEDULE_QUEUE_LIMIT:
            text = f"{len(state.queue)} runs of {schedule.name!r} are queued already: try later"
            raise Refused("Busy", text)
        self._check_task(schedule, now)

    def _edit(
        self, task: Task, schedule: Schedule, changes: msgspec.Raw, now: Now
    ) -> tuple[bytes, Schedule]:
        """Return the earlier edits merged with these changes, and the resulting schedule."""
        edits = edited(state_of(task).edits or encode({}), bytes(changes))
        if len(edits) > ANSWER_LIMIT:
            raise Refused(
                "TooLarge", f"the edits of a schedule can total at most {size_text(ANSWER_LIMIT)}"
            )
        new = schedule_of(msgspec.Raw(edited(bytes(task.input), edits)))
        if (new.name, new.replaces) != (schedule.name, schedule.replaces):
            raise ValueError("a schedule cannot be renamed: remove it, and add another")
        next_after(new.cron, new.zone, now.wall_ns // SECOND_NS)
        # Check the task only if it changed, so that times can be edited while the skill has no
        # host.
        if new.spec() != schedule.spec():
            self._check_task(new, now)
        return edits, new

    def _check_task(self, schedule: Schedule, now: Now) -> None:
        """Refuse a schedule whose task would not be accepted."""
        planned = self._checks.plan(SubmitTasks(0, (schedule.spec(),)), now)
        if isinstance(planned, bytes):
            self._catalogue.want(planned, now.monotonic_ns)
            raise _NotYet
