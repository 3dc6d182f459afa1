"""Writes, votes and chains, alone and under load, in short turns with another installation.

Every second round has new meshes, so that the differences between meshes can be told from those
over time. While they vote, a thread times a fixed loop, which shows how fast the processor is.
"""

import statistics
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil

from tests.benchmarks.figures import Figure
from tests.benchmarks.swarms.driver import IN_FLIGHT, INDEX_S, Driver, Turn, driven_mesh
from tests.benchmarks.swarms.load import KEYS

CALLERS, ROUNDS_A_MESH = 32, 2
VOTES = "Votes"
LOADED = {
    VOTES: ("vote", CALLERS, 1.2),
    "Small writes": ("small_write", CALLERS, 0.8),
    "The swarm's chains": ("swarm", IN_FLIGHT, 1.5),
}
ALONE = {
    "A lone write": ("small_write", 1, 0.3),
    "A lone vote": ("vote", 1, 0.4),
    "A lone call": ("call", 1, 0.2),
    "A lone chain": ("swarm", 1, 0.6),
}
LARGE = {"Writes of 40 kB": ("large_write", CALLERS, 5.0)}
"""The operation, its callers, and the seconds for which they start new ones. Large writes come last
in a mesh's life, because they make its peers keep a search index."""
WARM_UP_S, SETTLE_S, PROBE_S = 0.5, 0.1, 0.02


def run(beside: Path | None = None, rounds: int = 10, stretch: float = 1) -> Iterator[Figure]:
    """Yield the means of all rounds. The installations alternate in going first."""
    pythons = [sys.executable, *([str(beside.resolve() / ".venv/bin/python")] if beside else [])]
    turns: list[dict[str, list[Turn]]] = [defaultdict(list) for _ in pythons]
    speeds: list[float] = []
    for first in range(0, rounds, ROUNDS_A_MESH):
        with _meshes(pythons) as drivers:
            for loads, settle_s in ((LOADED | ALONE, SETTLE_S), (LARGE, INDEX_S * stretch)):
                for number in range(first, min(first + ROUNDS_A_MESH, rounds)):
                    for name, (operation, callers, seconds) in loads.items():
                        order = list(enumerate(drivers))
                        for at, driver in order[::-1] if number % 2 else order:
                            with _probing(name == VOTES) as loops_s:
                                taken = driver.turn(
                                    operation, callers, seconds * stretch, 1, settle_s
                                )
                            turns[at][name].append(taken)
                            if loops_s and at == 0:
                                speeds.append(1 / statistics.mean(loops_s))
                        rates = [f"{each[name][-1].rate:.1f}/s" for each in turns]
                        print(f"round {number + 1}, {name}:", *rates, file=sys.stderr)
    ours, *others = map(_rows, turns)
    yield Figure("rounds", rounds, "")
    for name, (value, unit) in ours.items():
        yield Figure(name, value, unit, others={"beside": others[0][name][0]} if others else {})
    if rounds > ROUNDS_A_MESH:
        yield from _spread(turns[0][VOTES], speeds)


@contextmanager
def _meshes(pythons: list[str]) -> Iterator[list[Driver]]:
    with ExitStack() as stack:

        def start(python: str) -> Driver:
            driver, _ = stack.enter_context(driven_mesh(python, WARM_UP_S))
            for operation, count in (("small_write", KEYS), ("vote", 8), ("call", 50)):
                driver.turn(operation, 8, 0, count, 0)
            return driver

        with ThreadPoolExecutor() as threads:
            drivers = list(threads.map(start, pythons))
        yield drivers


@contextmanager
def _probing(is_wanted: bool) -> Iterator[list[float]]:
    """Collect the processor time of a fixed loop, which takes about a hundredth of one core."""
    loops_s, is_over = list[float](), threading.Event()

    def probe() -> None:
        while is_wanted and not is_over.wait(PROBE_S):
            began = time.thread_time()
            {str(number): [number] for number in range(1000)}
            loops_s.append(time.thread_time() - began)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(probe)
        try:
            yield loops_s
        finally:
            is_over.set()


def _rows(turns: dict[str, list[Turn]]) -> dict[str, tuple[float, str]]:
    means = {name: Turn(*map(statistics.mean, zip(*it, strict=True))) for name, it in turns.items()}
    loaded = LOADED | LARGE
    return (
        {f"{name}, {it[1]} in flight": (means[name].rate, "/s") for name, it in loaded.items()}
        | {name: (means[name].median_ms, "ms") for name in ALONE}
        | {f"{name}, processor time": (means[name].processor_ms, "ms") for name in loaded}
    )


def _spread(turns: list[Turn], speeds: list[float]) -> Iterator[Figure]:
    """Say whether the rate of votes varies with the mesh, with the processor, or with waiting."""
    rates = [each.rate for each in turns]
    meshes = [rates[at : at + ROUNDS_A_MESH] for at in range(0, len(rates), ROUNDS_A_MESH)]
    within = statistics.mean([statistics.variance(each) for each in meshes if len(each) > 1])
    busy = [100 * each.rate * each.processor_ms / 1000 / psutil.cpu_count() for each in turns]
    adjusted = [rate / speed for rate, speed in zip(rates, speeds, strict=True)]

    def percent(values: list[float]) -> float:
        return 100 * statistics.stdev(values) / statistics.mean(values)

    yield Figure("votes: lowest rate", min(rates), "/s")
    yield Figure("votes: highest rate", max(rates), "/s")
    yield Figure("votes: standard deviation", percent(rates), "%")
    note = "much less than that above: it is the mesh"
    yield Figure(
        "votes: within one mesh", 100 * within**0.5 / statistics.mean(rates), "%", "", note
    )
    note = "much less than the standard deviation: it is the processor"
    yield Figure("votes: divided by the processor's speed", percent(adjusted), "%", "", note)
    yield Figure("votes: standard deviation of that speed", percent(speeds), "%")
    note = "much less than the highest: some turns waited, for the disk or for other programs"
    yield Figure("votes: lowest use of the cores", min(busy), "%", "", note)
    yield Figure("votes: highest use of the cores", max(busy), "%")
