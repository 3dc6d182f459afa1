"""What a schedule is: a task of the skill `SCHEDULE`, which every custodian knows and nobody hosts.

So it is on three disks, is taken over, listed and cancelled as any task. `firing.py` fires it.
"""

from typing import Annotated, Literal

import msgspec

from mesh.cron import next_after
from protocols.tasks.bounds import Amount, Duration, Terms
from protocols.tasks.commands import TaskSpec
from protocols.tasks.messages import VersionField
from protocols.tasks.skills import KnownSkill, SkillSpec
from protocols.wire import NameField, encode

SCHEDULE = "mesh.schedule"


class Schedule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The input of such a task.

    Attributes:
        missed: what is made up of times at which it could not fire.
        replaces: what the key of its name holds, where a schedule that is gone has left that.
        skill: with all that follows, what it submits: as `TaskSpec` has it.
    """

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
    cron: Annotated[str, msgspec.Meta(max_length=256)]
    skill: NameField
    input: msgspec.Raw
    zone: NameField = "UTC"
    missed: Literal["once", "all", "skip"] = "once"
    replaces: NameField | None = None
    version: VersionField = ""
    timeout_ms: Duration = 0
    deadline_ms: Duration = 0
    retries: Amount | None = None
    priority: int = 0
    requires: tuple[str, ...] = ()
    exclusive: str | None = None
    backoff: tuple[int, ...] = ()
    principal: NameField = ""
    terms: Terms | None = None

    def spec(self, key: str = "", traceparent: str = "") -> TaskSpec:
        """The task of one firing."""
        return TaskSpec(
            self.skill, self.input.copy(), self.version, key, timeout_ms=self.timeout_ms,
            deadline_ms=self.deadline_ms, retries=-1 if self.retries is None else self.retries,
            priority=self.priority, traceparent=traceparent, principal=self.principal,
            requires=self.requires, exclusive=self.exclusive, submitter=self.name,
            backoff=self.backoff, terms=self.terms,
        )  # fmt: skip


def schedule_of(task_input: msgspec.Raw) -> Schedule:
    """The schedule that such a task is.

    Raises:
        ValueError: it is none.
    """
    try:
        schedule = msgspec.msgpack.decode(task_input, type=Schedule)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(str(error)) from None
    if schedule.skill == SCHEDULE:
        raise ValueError("a schedule submits no schedules")
    return schedule


class CheckSchedule:
    """Says what is wrong with an input; an object, so that a core's image may hold it."""

    def __call__(self, value: object) -> str | None:
        """None where nothing is."""
        try:
            schedule = schedule_of(msgspec.Raw(encode(value)))
            next_after(schedule.cron, schedule.zone, 0)
        except ValueError as error:
            return str(error)
        return None


SCHEDULING = KnownSkill(
    SkillSpec(SCHEDULE, "1", b'{"type": "object"}', b"{}", retries=0), lambda _: CheckSchedule()
)
"""The skill as every custodian knows it."""
