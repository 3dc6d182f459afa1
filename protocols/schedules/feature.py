"""Attaches schedules to the task engine."""

from protocols.limits.registers import Registers
from protocols.schedules.control import ScheduleControl
from protocols.schedules.firing import ScheduleFiring
from protocols.tasks.engine import Engine
from protocols.tasks.state.schedule import SCHEDULE


def attach_schedules(engine: Engine, registers: Registers) -> None:
    """Have leaders fire the tasks of the built-in skill for schedules, and take their messages."""
    context, gate, outcomes = engine.context, engine.gate, engine.outcomes
    firing = ScheduleFiring(context, gate, registers, engine.submissions, outcomes)
    control = ScheduleControl(context, gate, firing, engine.submissions.checks, outcomes)
    context.hooks.skills[SCHEDULE] = control
