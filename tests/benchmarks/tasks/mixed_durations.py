"""One task in twenty takes a thousand times as long: who waits behind it?

The ideal is a single pull queue over the same slots that costs nothing: whoever is free takes
the next task, in the order in which they were given.
"""

import heapq
import random
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from mesh.client import Client
from tests.benchmarks.figures import Figure, median, replicated_mesh

PEERS = 4
TASKS = 240
SHORT_S, LONG_S = 0.001, 1.0
RUNS = 3
PERCENTILES = (50, 90, 99)
AGENT = '''"""One skill, short and long tasks."""
import time
from mesh import Agent

agent = Agent("naps")


@agent.skill(slots=1)
def nap(seconds: float) -> float:
    """Sleeps."""
    time.sleep(seconds)
    return seconds
'''


def run() -> list[Figure]:
    """Makespan, and when so many of a hundred tasks had ended, each over the ideal's."""
    runs = []
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "naps.py"
        agent.write_text(AGENT)
        with replicated_mesh(PEERS, [str(agent)]) as (folder, _), Client(dir=folder) as client:
            list(client.map("nap", [{"seconds": SHORT_S}] * 100))  # it knows them as short
            for seed in range(RUNS):
                durations = _durations(seed)
                runs.append((_ends(client, durations), ideal(durations, PEERS)))
    name = f"{TASKS} tasks, one in twenty of {LONG_S / SHORT_S:.0f} times the length"
    figures = [_over(f"{name}: makespan", runs, 100)]
    figures += [_over(f"{name}: p{percent}", runs, percent) for percent in PERCENTILES]
    return figures


def _durations(seed: int) -> list[float]:
    durations = [LONG_S if index % 20 == 0 else SHORT_S for index in range(TASKS)]
    random.Random(seed).shuffle(durations)
    return durations


def _ends(client: Client, durations: Sequence[float]) -> list[float]:
    begin = time.perf_counter()
    inputs = ({"seconds": seconds} for seconds in durations)
    return [time.perf_counter() - begin for _ in client.map_unordered("nap", inputs)]


def ideal(durations: Sequence[float], slots: int) -> list[float]:
    """When each task would end, sorted."""
    free = [0.0] * slots
    ends = []
    for seconds in durations:
        ends.append(heapq.heappop(free) + seconds)
        heapq.heappush(free, ends[-1])
    return sorted(ends)


def _over(name: str, runs: list[tuple[list[float], list[float]]], percent: int) -> Figure:
    at = max(0, TASKS * percent // 100 - 1)
    mine, best = median([ends[at] for ends, _ in runs]), median([ends[at] for _, ends in runs])
    note = f"{mine:.3f} s, ideal {best:.3f} s"
    return Figure(name, median([ends[at] / least[at] for ends, least in runs]), "x ideal", "", note)
