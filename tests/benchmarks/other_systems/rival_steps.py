"""Steps and actor calls on four peers, in turns with Restate on one node and on three.

Each system is started afresh for each round, and runs alone. Every result is checked.
"""

import sys
from collections.abc import Iterator

from tests.benchmarks.figures import Figure, median
from tests.benchmarks.other_systems import restate_cluster
from tests.benchmarks.swarms.driver import Driver, driven_mesh
from tests.benchmarks.swarms.load import WORKFLOWS

ROWS = {
    "Steps, one after the other": ("long", 5, 1),
    "Steps of 200 short workflows, ten at a time": ("short", 200, 10),
    "Steps of ten long workflows at once": ("long", 10, 10),
    "Actor calls, one after the other": ("one_actor", 500, 1),
    "Actor calls over 200 keys, eight callers": ("actor", 2000, 8),
    "Actor calls to one key, eight callers": ("one_actor", 800, 8),
}
"""The operation, how often it is carried out, and the number of callers."""


def run(rounds: int = 3) -> Iterator[Figure]:
    """Yield the medians of so many rounds."""
    restate = restate_cluster.name()
    ours, others = [], {"one node": [], "three nodes": []}
    for _ in range(rounds):
        with driven_mesh(warm_up_s=0) as (driver, _):
            ours.append(_rates("stigmesh", driver))
        for nodes, (size, rates) in zip((1, 3), others.items(), strict=True):
            with restate_cluster.driven_restate(nodes) as driver:
                rates.append(_rates(f"{restate}, {size}", driver))
    yield Figure("rounds", rounds, "")
    for row in ROWS:
        theirs = {f"{restate}, {it}": median([each[row] for each in others[it]]) for it in others}
        yield Figure(row, median([each[row] for each in ours]), "/s", others=theirs)


def _rates(system: str, driver: Driver) -> dict[str, float]:
    """Warm a system up, and return the steps or calls a second of each row."""
    driver.turn("long", 1)
    driver.turn("actor", 1, least=20)
    rates = {
        row: driver.turn(operation, callers, least=count).rate * WORKFLOWS.get(operation, 1)
        for row, (operation, count, callers) in ROWS.items()
    }
    print(f"{system}:", *(f"{rate:.0f}/s" for rate in rates.values()), file=sys.stderr)
    return rates
