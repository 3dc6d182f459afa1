"""Steps and actor calls beside Restate on one node and on three, in turns.

The harness that `--rivals` names starts each system. `restate-server` has to be on the PATH.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from tests.benchmarks.figures import Figure, median

ROUND = Path(__file__).with_name("rival_steps_round.py")
WORKFLOWS = {
    "Steps, one after the other": (5, 200, 1),
    "Steps of 200 short workflows, ten at a time": (200, 10, 10),
    "Steps of ten long workflows at once": (10, 200, 10),
}
"""The numbers of workflows, of steps in each, and of callers."""
ACTORS = {
    "Actor calls, one after the other": (500, 1, 1),
    "Actor calls over 200 keys, eight callers": (2000, 200, 8),
    "Actor calls to one key, eight callers": (800, 1, 8),
}
"""The numbers of calls, of keys, and of callers."""


def run(
    rivals: Path | None = None, restate: Path | None = None, seconds: int = 240
) -> Iterator[Figure]:
    """Run rounds while another fits into the time, and yield the medians."""
    if rivals is None or restate is None:
        raise SystemExit("--rivals must name the harness, and --restate a Python with restate-sdk")
    version = subprocess.check_output(["restate-server", "--version"], text=True).split()[1]
    pythons = {"stigmesh": Path(sys.executable), "restate": restate, "restate-cluster": restate}
    rounds, longest, ends = [], 0.0, time.monotonic() + seconds
    while not rounds or time.monotonic() + longest < ends:
        began = time.monotonic()
        rounds.append({name: _rates(rivals, name, python) for name, python in pythons.items()})
        longest = max(longest, time.monotonic() - began)
    yield Figure("rounds", len(rounds), "")
    for row in WORKFLOWS | ACTORS:
        ours, one, three = (median([each[name][row] for each in rounds]) for name in pythons)
        others = {f"Restate {version}, one node": one, f"Restate {version}, three nodes": three}
        yield Figure(row, ours, "/s", others=others)


def _rates(harness: Path, system: str, python: Path) -> dict[str, float]:
    command = [python, "-P", ROUND, json.dumps([WORKFLOWS, ACTORS])]
    env = os.environ | {"BENCH_SYSTEM": system, "PYTHONPATH": str(harness.resolve() / "durable")}
    rates = json.loads(subprocess.check_output(command, env=env).splitlines()[-1])
    print(system, *(f"{rate:.0f}/s" for rate in rates.values()), file=sys.stderr)
    return rates
