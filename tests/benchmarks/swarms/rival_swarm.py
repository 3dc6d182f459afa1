"""The README's swarm on four peers, in turns with the same pipeline on three nodes of Restate.

Each system is started afresh for each round, and runs alone, so that neither pays for what the
other does while it is idle.
"""

import sys
from collections import defaultdict
from collections.abc import Iterator

from tests.benchmarks.figures import Figure
from tests.benchmarks.other_systems import restate_cluster
from tests.benchmarks.swarms.driver import IN_FLIGHT, WARM_UP_S, Driver, Turn, driven_mesh, medians

WORKFLOWS = {"Services": "with services", "Inline": "with steps"}
ROWS = (
    ("One incident alone", 1, "median_ms", "ms"),
    ("Incidents, 50 in flight", IN_FLIGHT, "rate", "/s"),
    ("Processor time for an incident, 50 in flight", IN_FLIGHT, "processor_ms", "ms"),
    ("Written to disk for an incident, 50 in flight", IN_FLIGHT, "written_kb", "kB"),
)


def run(rounds: int = 5, turn: float = 5) -> Iterator[Figure]:
    """Yield the medians of so many rounds, and the spread of their ratios."""
    restate = restate_cluster.name()
    turns: dict[tuple[str, int], list[Turn]] = defaultdict(list)

    def measure(driver: Driver, operation: str) -> None:
        turns[operation, 1].append(driver.turn(operation, 1, turn / 2))
        turns[operation, IN_FLIGHT].append(many := driver.turn(operation, IN_FLIGHT, turn))
        print(f"{operation}: {many.rate:.1f}/s", file=sys.stderr)

    for _ in range(rounds):
        with driven_mesh() as (driver, _):
            measure(driver, "swarm")
        with restate_cluster.driven_restate(3) as driver:
            driver.turn("Services", 2, WARM_UP_S)
            for workflow in WORKFLOWS:
                measure(driver, workflow)
    yield Figure("rounds", rounds, "")
    yield Figure("turn", turn, "s")
    for name, callers, field, unit in ROWS:
        values = {it: getattr(medians(turns[it, callers]), field) for it in ("swarm", *WORKFLOWS)}
        others = {f"{restate}, {how}": values[it] for it, how in WORKFLOWS.items()}
        yield Figure(name, values["swarm"], unit, others=others)
    for workflow, how in WORKFLOWS.items():
        pairs = zip(turns["swarm", IN_FLIGHT], turns[workflow, IN_FLIGHT], strict=True)
        ratios = [ours.rate / theirs.rate for ours, theirs in pairs]
        yield Figure(f"lowest ratio of the rates, {how}", min(ratios), "")
        yield Figure(f"highest ratio of the rates, {how}", max(ratios), "")
