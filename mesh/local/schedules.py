"""Schedules as clients ask for them, and as they are shown: each is a task of `SCHEDULE`."""

from collections.abc import Mapping
from typing import Any

import msgspec

from mesh.local.options import Options, SkillLike, milliseconds, typed

SCHEDULE = "mesh.schedule"
LISTED = {"states": ["scheduling"], "limit": 10_000, "everywhere": True}
"""What the verb ``tasks`` is asked for all of them."""
NAME_LIMIT = 128
MISSED = ("once", "all", "skip")
_PASSED_ON = ("timeout_ms", "priority", "requires", "exclusive", "backoff", "principal", "terms")


def schedule_input(
    cron: str,
    skill: SkillLike,
    inputs: Mapping[str, Any],
    options: Options,
    name: str,
    zone: str,
    missed: str,
) -> dict[str, Any]:
    """The input of a schedule whose tasks have these options.

    Raises:
        TypeError, ValueError: something of it makes no sense.
    """
    from mesh.cron import next_after

    next_after(typed("cron", cron, str), typed("zone", zone, str), 0)
    if len(typed("name", name, str)) > NAME_LIMIT:
        raise ValueError(f"the name of a schedule has at most {NAME_LIMIT} characters")
    if missed not in MISSED:
        raise ValueError(f"missed={missed!r}: there are {', '.join(MISSED)}")
    for option in ("key", "to", "strategy", "at"):
        if getattr(options, option):
            raise ValueError(f"the tasks of a schedule take no {option}=")
    called, version = options.meant(skill)
    fields = msgspec.to_builtins(options.fields())
    return {
        "name": name or called, "cron": cron, "zone": zone, "missed": missed, "skill": called,
        "version": version, "input": dict(inputs), "deadline_ms": milliseconds(options.deadline),
        "retries": None if options.retries < 0 else options.retries,
        **{key: fields[key] for key in _PASSED_ON if key in fields},
    }  # fmt: skip


def schedule_row(task: Mapping[str, Any]) -> dict[str, Any]:
    """A schedule, from what is told of its task."""
    of_task = {key: task[key] for key in ("task", "custodian", "copies", "waits_for")}
    return {**task["schedule"], "next": task["not_before"], **of_task}
