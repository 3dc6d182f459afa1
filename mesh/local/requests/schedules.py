"""Builds the requests about schedules, and the rows that show them.

Each schedule is a task of the skill `SCHEDULE`.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.options import Options, SkillLike, milliseconds, typed

SCHEDULE = "mesh.schedule"
LISTED = {"states": ["scheduling"], "limit": 10_000, "everywhere": True}
"""The arguments of the request ``tasks`` that lists all schedules."""
NAME_LIMIT = 128
MISSED = ("once", "all", "skip")
OVERLAPS = ("allow", "skip", "queue")


def schedule_input(
    cron: str,
    skill: SkillLike,
    inputs: Mapping[str, Any],
    options: Options,
    name: str,
    zone: str,
    missed: str,
    overlap: str,
) -> dict[str, Any]:
    """Return the input of the task for a new schedule, whose runs get these options.

    Raises:
        TypeError, ValueError: An argument is not valid.
    """
    if len(typed("name", name, str)) > NAME_LIMIT:
        raise ValueError(f"the name of a schedule can have at most {NAME_LIMIT} characters")
    if options.key:
        raise ValueError("a schedule does not support the option key=: leave it out")
    timing = _checked(cron=cron, zone=zone, missed=missed, overlap=overlap)
    if overlap == "allow":
        del timing["overlap"]  # Stored schedules lack it, and the same one must be equal.
    said = timing | _skill_fields(skill, options) | _option_fields(options)
    return {"name": name or said["skill"], **said, "input": dict(inputs)}


def schedule_changes(
    skill: SkillLike | None,
    inputs: Mapping[str, Any] | None,
    options: Options,
    **timing: str | None,
) -> dict[str, Any]:
    """Return the fields that an edit replaces: the arguments and options that were set.

    Raises:
        TypeError, ValueError: An argument is not valid, or the edit changes nothing.
    """
    changes = _checked(**{name: value for name, value in timing.items() if value is not None})
    unset = _option_fields(Options())
    changes |= {k: v for k, v in _option_fields(options).items() if k not in unset or v != unset[k]}
    if "terms" in changes:
        changes["terms"] = {
            name: value for name, value in changes["terms"].items() if value or name == "max_cost"
        }
        if options.budget:
            changes["terms"]["ask"] = options.budget[1]
    if skill is not None:
        changes |= _skill_fields(skill, options)
    elif options.version:
        changes["version"] = options.version
    if inputs is not None:
        changes["input"] = encode_inputs(inputs)
    if not changes:
        raise ValueError("the edit changes nothing: give a cron expression, inputs, or an option")
    return changes


def _checked(**timing: str) -> dict[str, Any]:
    """Returns `cron`, `zone`, `missed` and `overlap`, or some of them, once they are checked."""
    from mesh.definitions.cron import next_after

    given = {name: typed(name, value, str) for name, value in timing.items()}
    next_after(given.get("cron", "@daily"), given.get("zone", "UTC"), 0)
    for name, choices in (("missed", MISSED), ("overlap", OVERLAPS)):
        if name in given and given[name] not in choices:
            raise ValueError(f"{name}={given[name]!r}: the choices are {', '.join(choices)}")
    return given


def _skill_fields(skill: SkillLike, options: Options) -> dict[str, Any]:
    name, version = options.meant(skill)
    # A schedule outlives the code that added it, so a function does not pin its current version.
    return {"skill": name, "version": version if isinstance(skill, str) else options.version}


def _option_fields(options: Options) -> dict[str, Any]:
    for option in ("to", "strategy", "at"):
        if getattr(options, option):
            raise ValueError(f"a schedule does not support the option {option}=: leave it out")
    fields = msgspec.to_builtins(options.fields())
    del fields["to"], fields["strategy"], fields["retries"]
    if options.tags:
        fields["tags"] = options.tags
    retries = None if options.retries < 0 else options.retries
    return {"deadline_ms": milliseconds(options.deadline), "retries": retries, **fields}


def schedule_row(task: Mapping[str, Any]) -> dict[str, Any]:
    """Return the row that describes a schedule, given the row of its task."""
    of_task = {key: task[key] for key in ("task", "custodian", "copies", "waits_for")}
    row = {"paused": False, "queued": 0, "skipped": 0, **task["schedule"]}
    for key, otherwise in (("overlap", "allow"), ("version", None), ("last_task", None)):
        row[key] = row.get(key) or otherwise
    return {**row, "next": task["not_before"], **of_task}
