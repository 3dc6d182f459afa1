"""What `mesh doctor` finds of latency targets, in the events of the last hour."""

import time
from collections.abc import Iterator
from pathlib import Path

from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import LATELY_S
from mesh.cli.terminal.output import dir_words
from mesh.local.errors import counted
from mesh.telemetry import reading, targets

MISSED_PERCENT = 5
"""So many tasks may miss a target: it is held against the 95th percentile."""


def look(folder: Path) -> Iterator[Finding]:
    """A finding for each skill with a target of which tasks have ended."""
    tallies: dict[str, targets.Tally] = {}
    begin = time.time() - LATELY_S
    for entry in reading.events(folder, lambda line: targets.TIMED.encode() in line):
        if entry.time >= begin:
            targets.count(tallies, entry)
    for skill, tally in sorted(tallies.items()):
        found = (
            f"{tally.missed} of {counted(tally.ended, 'task')} missed the target of "
            f"{tally.target_ms / 1000:g} s in the last hour"
        )
        if 100 * tally.missed <= MISSED_PERCENT * tally.ended:
            yield Finding("target", skill, "ok", found)
            continue
        yield Finding(
            "target", skill, "warning", f"{found}; the slowest took {tally.worst_us / 1e6:.3f} s",
            f"over {MISSED_PERCENT} % of its callers wait longer than the skill's latency target",
            f"`mesh why {tally.worst}{dir_words(folder)}` shows where its time went",
        )  # fmt: skip
