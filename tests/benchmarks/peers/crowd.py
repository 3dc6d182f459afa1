"""Many real peers on one machine: their start, their idle cost, their links and their votes.

`--beside` adds another release at `BESIDE_PEERS`, because it may not start more. HashiCorp's
memberlist is measured at each size if it is installed.
"""

import random
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil

from mesh.client import Client
from mesh.local.ipc.one_shot_request import ask
from mesh.storage.folder import MeshFolder
from tests.benchmarks.figures import Figure, local_mesh, percent_each
from tests.benchmarks.other_systems import memberlist

AGENTS = [str(Path(__file__).parents[1] / "swarms/agents.py")]
BESIDE_PEERS, STARVED_PEERS = 16, 64
SETTLE_S, IDLE_S = 70, 20
"""Links that only the start has needed close after a minute."""
STARVED_S, RECOVERY_LIMIT_S, LOOK_S = 60, 300, 3
STOPPED_S, RUNNING_S = (1.0, 6.0), 0.02
"""A starved peer is stopped for so long, and then runs for so long."""


def run(beside: Path | None = None, sizes: str = "7,32,100,200") -> Iterator[Figure]:
    """Yield the figures of each size, and the recovery from an overload."""
    if beside:
        python = str(beside.resolve() / ".venv/bin/python")
        yield from _measure(BESIDE_PEERS, "beside, ", python)
    for peers in map(int, sizes.split(",")):
        yield from _measure(peers, "", sys.executable)
        if memberlist.is_installed():
            start_s, idle_percent = memberlist.measure(peers)
            yield Figure(f"memberlist, {peers}: start", start_s, "s")
            yield Figure(f"memberlist, {peers}: idle", idle_percent, "%")
    yield Figure(f"{STARVED_PEERS}: idle again after starving", recovery_s(), "s", "<= 60")


def _measure(peers: int, prefix: str, python: str) -> Iterator[Figure]:
    name, began = f"{prefix}{peers}", time.monotonic()
    with local_mesh(peers, AGENTS, python=python) as (folder, up):
        yield Figure(f"{name}: start", time.monotonic() - began, "s")
        processes = [psutil.Process(peer["pid"]) for peer in up["peers"]]
        time.sleep(SETTLE_S if peers > BESIDE_PEERS else IDLE_S)
        yield Figure(f"{name}: idle", percent_each(processes, IDLE_S), "%")
        if prefix:
            return
        links = [status["links"]["open"] for status in _statuses(folder)]
        yield Figure(f"{name}: links", statistics.median(links), "")
        yield Figure(f"{name}: most links", max(links), "")
        with Client(dir=folder) as client:
            write_ms = _median_ms(50, lambda n: client.board.put(f"crowd/{n}", n))
            time.sleep(IDLE_S / 4)  # The writes spread meanwhile.
            vote_ms = _median_ms(30, lambda n: client.decide("judge", {"fix": str(n)}))
        yield Figure(f"{name}: write", write_ms, "ms")
        yield Figure(f"{name}: vote", vote_ms, "ms")


def recovery_s() -> float:
    """Starve a mesh, and return how long afterwards all see all and cost at most twice as much."""
    with local_mesh(STARVED_PEERS, AGENTS) as (folder, up):
        processes = [psutil.Process(peer["pid"]) for peer in up["peers"]]
        time.sleep(SETTLE_S)
        idle_percent = percent_each(processes, IDLE_S / 2)
        _starve(processes)
        began = time.monotonic()
        while time.monotonic() - began < RECOVERY_LIMIT_S:
            if percent_each(processes, LOOK_S) <= 2 * idle_percent and _all_see_all(folder):
                return time.monotonic() - began
        raise RuntimeError(f"the peers are still busy after {RECOVERY_LIMIT_S} s")


def _starve(processes: list[psutil.Process]) -> None:
    """Let each peer run only for moments, as a throttled container does."""
    rng, began = random.Random(1), time.monotonic()
    turns = {process: (began + rng.random(), False) for process in processes}
    try:
        while (now := time.monotonic()) < began + STARVED_S:
            for process, (due, is_stopped) in turns.items():
                if due <= now:
                    (process.resume if is_stopped else process.suspend)()
                    pause_s = RUNNING_S if is_stopped else rng.uniform(*STOPPED_S)
                    turns[process] = (now + pause_s, not is_stopped)
            time.sleep(RUNNING_S / 2)
    finally:
        for process in processes:
            process.resume()


def _all_see_all(folder: Path) -> bool:
    views = [[it["state"] for it in status["members"]] for status in _statuses(folder)]
    return all(view.count("alive") == len(views) - 1 for view in views)


def _statuses(folder: Path) -> list[dict]:
    return [ask(Path(peer.socket), "status") for peer in MeshFolder.open(folder).peers()]


def _median_ms(count: int, action: Callable[[int], object]) -> float:
    times = []
    for number in range(count):
        began = time.perf_counter()
        action(number)
        times.append(time.perf_counter() - began)
    return 1000 * statistics.median(times)
