"""A keyed no-op task with instant quotes from three hosts, beside the same task without."""

import tempfile
import time
from pathlib import Path

import psutil

from mesh.client import Client
from tests.benchmarks.figures import Figure, median, replicated_mesh

ROUNDS, CALLS = 6, 50
AGENT = """
from mesh import Agent, Bid

agent = Agent("bidder")


@agent.skill
async def plain(a: int) -> int:
    return a


@agent.skill
async def quoted(a: int) -> int:
    return a


@agent.quote("quoted")
def quote(a: int) -> Bid:
    return Bid(cost=0.1)
"""


def run() -> list[Figure]:
    """Call the two skills in alternating rounds, so that both meet the same machine."""
    elapsed: dict[str, list[float]] = {"plain": [], "quoted": []}
    used = dict.fromkeys(elapsed, 0.0)
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "bidder.py"
        agent.write_text(AGENT)
        with replicated_mesh(3, [str(agent)]) as (folder, up), Client(dir=folder) as client:
            peers = [psutil.Process(peer["pid"]) for peer in up["peers"]]
            processes = [*peers, *[child for peer in peers for child in peer.children(True)]]
            for skill in list(elapsed) * ROUNDS:
                used[skill] -= _used_s(processes)
                for _ in range(CALLS):
                    began = time.perf_counter()
                    client.options(key=f"{skill}-{len(elapsed[skill])}").call(skill, a=1)
                    elapsed[skill].append((time.perf_counter() - began) * 1000)
                used[skill] += _used_s(processes)
    plain, quoted = map(median, elapsed.values())
    return [
        Figure("a keyed task, p50", plain, "ms"),
        Figure("a keyed task with quotes from three hosts, p50", quoted, "ms"),
        Figure("with quotes over without, p50", quoted / plain, "x", "<= 3"),
        Figure("with quotes over without, processor time", used["quoted"] / used["plain"], "x"),
    ]


def _used_s(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)
