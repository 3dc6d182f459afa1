"""Counts how often tasks missed their skill's latency target, from their leaders' events.

A task's latency runs from its acceptance, or from the end of its delay, until it ends in any state.
It includes everything that its caller waits for: queues, rate limits, retries, child tasks and
people.
"""

import msgspec

from mesh.telemetry.reading import LoggedEvent

TIMED = "tasks.timed"
SKILLS_LIMIT = 1024
"""The maximum number of skills that are counted. The one that was seen first is dropped first."""


class _Row(msgspec.Struct):
    task: str
    skill: str
    target_ms: int
    took_us: int


class Tally(msgspec.Struct):
    """How the tasks of one skill did against the skill's latency target.

    Attributes:
        target_ms: The skill's most recent target, in milliseconds.
        ended: The number of tasks that have ended.
        missed: The number of tasks that took longer than the target that applied to them.
        worst: The id of the slowest task that missed its target, or "".
        worst_us: The latency of that task, in microseconds.
    """

    target_ms: int = 0
    ended: int = 0
    missed: int = 0
    worst: str = ""
    worst_us: int = 0


def count(tallies: dict[str, Tally], entry: LoggedEvent) -> None:
    """Adds a ``tasks.timed`` event to `tallies`, by ``name@version``. Other events are ignored."""
    if entry.event["event"] != TIMED:
        return
    try:
        rows = msgspec.convert(entry.event.get("tasks"), list[_Row])
    except msgspec.ValidationError:  # of another release
        return
    for row in rows:
        if not row.target_ms:
            continue
        if row.skill not in tallies and len(tallies) >= SKILLS_LIMIT:
            del tallies[next(iter(tallies))]
        tally = tallies.setdefault(row.skill, Tally())
        tally.target_ms = row.target_ms
        tally.ended += 1
        if row.took_us > row.target_ms * 1000:
            tally.missed += 1
            tally.worst_us, tally.worst = max(
                (tally.worst_us, tally.worst), (row.took_us, row.task)
            )
