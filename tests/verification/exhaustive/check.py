"""Runs one search to its end, and says what it found."""

import time
from collections import Counter

from msgspec import Struct

from tests.verification.exhaustive.recovery import RULE, Recovery
from tests.verification.exhaustive.search import Search
from tests.verification.exhaustive.space import Space
from tests.verification.exhaustive.traces import find_run, tell

PROGRESS_GROUPS = 5_000
GROUPS_TRIED = 10
"""In how many groups a real run is sought for one violation or situation."""
NO_RUN = (
    "No real run to this was found. Either the search merges groups that it should keep apart, "
    "or the run lies beyond the limits in traces.py."
)


class Report(Struct, kw_only=True):
    """The outcome of a search.

    Attributes:
        groups: the groups of states that were visited.
        replica_states: the different states of one replica with its disk.
        replica_steps: the steps that were run on real replicas.
        broken: the property that does not hold, if any. The search stops at the first.
        trace: the run that breaks it, or the disks from which no leader is elected.
        missed: the situations that were required and that no run was found to reach.
    """

    name: str
    groups: int
    replica_states: int
    replica_steps: int
    cpu_seconds: float
    broken: str | None
    trace: list[str]
    missed: list[str]

    @property
    def has_passed(self):
        return self.broken is None and not self.missed

    def __str__(self):
        lines = [
            f"{self.name}: {self.groups:,} groups, {self.replica_states:,} replica states, "
            f"{self.replica_steps:,} steps, {self.cpu_seconds:.1f} s"
        ]
        if self.broken is not None:
            lines += [f"This breaks {self.broken}:", *self.trace]
        lines += [f"No run was found in which {situation}." for situation in self.missed]
        return "\n".join(lines)


def check(bounds, *, only=None, on_progress=None):
    """Search within the bounds for a violation of any property, or of the one named `only`."""
    started = time.process_time()
    space = Space(bounds)
    search, recovery = Search(space), Recovery(space)
    unreached = {situation: space.bit(situation) for situation in bounds.reaches}
    broken, trace, attempts = None, [], Counter()
    for visits, group in enumerate(search, 1):
        found = [each for each in space.violations(group.history) if only in (None, each.rule)]
        if found:
            broken, detail, bits = found[0]
            run = find_run(space, group, bits)
            trace = [*([NO_RUN] if run is None else tell(space, run)), f"So {detail}."]
            attempts[broken] += 1
            if run is not None or attempts[broken] == GROUPS_TRIED:
                break
        if only in (None, RULE) and (deadlock := recovery.find_deadlock(group.disks)):
            broken, trace = RULE, deadlock
            break
        for situation, bit in list(unreached.items()):
            if group.history & bit and attempts[situation] < GROUPS_TRIED:
                attempts[situation] += 1
                if find_run(space, group, bit) is not None:
                    del unreached[situation]
        if on_progress is not None and visits % PROGRESS_GROUPS == 0:
            on_progress(visits, len(search.groups))
    return Report(
        name=bounds.name,
        groups=len(search.groups),
        replica_states=len(space.hosts),
        replica_steps=space.steps,
        cpu_seconds=round(time.process_time() - started, 1),
        broken=broken,
        trace=trace,
        missed=[] if broken else [situation.value for situation in unreached],
    )
