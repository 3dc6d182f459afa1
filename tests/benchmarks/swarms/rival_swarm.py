"""The README's swarm on four peers, in turns with the same pipeline on three nodes of Restate.

`restate-server` has to be on the PATH. Each system is started afresh for each round, and runs
alone, so that neither pays for what the other does while it is idle.
"""

import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tests.benchmarks.figures import Figure
from tests.benchmarks.swarms.driver import (
    IN_FLIGHT,
    WARM_UP_S,
    Driver,
    Turn,
    driven_mesh,
    driving,
    medians,
)

WORKFLOWS = {"Services": "with services", "Inline": "with steps"}
ROWS = (
    ("One incident alone", 1, "median_ms", "ms"),
    ("Incidents, 50 in flight", IN_FLIGHT, "rate", "/s"),
    ("Processor time for an incident, 50 in flight", IN_FLIGHT, "processor_ms", "ms"),
    ("Written to disk for an incident, 50 in flight", IN_FLIGHT, "written_kb", "kB"),
)


def run(
    rivals: Path | None = None, restate: Path | None = None, rounds: int = 3, turn: float = 5
) -> Iterator[Figure]:
    """Yield the medians of so many rounds."""
    if rivals is None or restate is None:
        raise SystemExit("--rivals must name the harness, and --restate a Python with restate-sdk")
    version = subprocess.check_output(["restate-server", "--version"], text=True).split()[1]
    turns: dict[tuple[str, int], list[Turn]] = defaultdict(list)

    def measure(driver: Driver, operation: str) -> None:
        turns[operation, 1].append(driver.turn(operation, 1, turn / 2))
        turns[operation, IN_FLIGHT].append(many := driver.turn(operation, IN_FLIGHT, turn))
        print(f"{operation}: {many.rate:.1f}/s", file=sys.stderr)

    for _ in range(rounds):
        with driven_mesh() as (driver, _):
            measure(driver, "swarm")
        with (
            tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as folder,
            driving(str(restate), "restate_client.py", [str(rivals), folder], ()) as driver,
        ):
            driver.turn("Services", 2, WARM_UP_S)
            for workflow in WORKFLOWS:
                measure(driver, workflow)
    yield Figure("rounds", rounds, "")
    yield Figure("turn", turn, "s")
    for name, callers, field, unit in ROWS:
        values = {it: getattr(medians(turns[it, callers]), field) for it in ("swarm", *WORKFLOWS)}
        others = {f"Restate {version}, {how}": values[it] for it, how in WORKFLOWS.items()}
        yield Figure(name, values["swarm"], unit, others=others)
