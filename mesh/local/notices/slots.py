"""Finds calls that queue for the single slot which a skill has by default."""

import time

from mesh.local.notices.finding import Finding
from mesh.local.notices.stranded import Ask
from mesh.local.requests.partition_status import Row

QUEUED_S = 1.0
"""A call that has waited for less than this is not reported."""
TASKS_LIMIT = 20
"""The most tasks that are read to learn what they wait for."""


def has_queue(ask: Ask, skill: str) -> bool:
    """Return whether a call of a skill whose slots are all in use has waited a while for one."""
    due = time.time() - QUEUED_S
    only = {"skill": skill, "until_ns": round(due * 1e9)}
    wanted = {"states": ["accepted", "running"], "limit": TASKS_LIMIT, "only": only}
    return any(
        max(task["not_before"] or 0, task["redriven"] or 0) < due and _lacks_slot(task)
        for task in ask("tasks", wanted)
    )


def _lacks_slot(task: Row) -> bool:
    reason: str = task["waits_for"] or ""
    # A leader gives no reason for a task in its own queue that lacks nothing but a slot.
    return reason.startswith("a free slot") if reason else bool(task["state"] == "accepted")


def single_slot(skill: str) -> Finding:
    """Describe a skill whose calls queue."""
    return Finding(
        "slots", skill, "warning",
        "its calls queue, because a skill runs one call at a time in each worker by default",
        "a handler that mostly waits, for example for a model, could serve many at once",
        "if its calls may overlap, declare it with `slots=8` or more, as in "
        "`@agent.skill(slots=8)`. If they must not, `slots=1` ends this notice",
    )  # fmt: skip
