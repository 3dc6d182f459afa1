"""How the tasks of skills with a latency target fared, by what their leaders tell.

A task's latency is from its acceptance, or the end of its delay, to its end, whatever that is.
All that its caller waits for counts: queues, rate limits, retries, children, people.
"""

import msgspec

from mesh.telemetry.reading import LoggedEvent

TIMED = "tasks.timed"
SKILLS_LIMIT = 1024
"""Skills that are counted; the one that was heard of first makes room."""


class _Row(msgspec.Struct):
    task: str
    skill: str
    target_ms: int
    took_us: int


class Tally(msgspec.Struct):
    """Of one skill. `target_ms` is its newest; `worst` the slowest task that missed its own."""

    target_ms: int = 0
    ended: int = 0
    missed: int = 0
    worst: str = ""
    worst_us: int = 0


def count(tallies: dict[str, Tally], entry: LoggedEvent) -> None:
    """Adds an event to the tallies, which are by ``name@version``; others are passed over."""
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
