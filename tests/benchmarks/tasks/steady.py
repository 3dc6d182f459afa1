"""Steady load with a short retention, on three real peers: memory and disk reach a plateau."""

import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from mesh.client import Client
from tests.benchmarks.figures import Figure, local_mesh
from tests.benchmarks.tasks.backlog import PAYLOAD, PEERS, memory_mb

TASKS_PER_S, WORKFLOWS_PER_S = 100, 20
PARTS = 6
AGENT = '''"""A task, and a workflow with a step and a child."""
from mesh import Agent, Context

agent = Agent("steady")


@agent.skill(slots=16)
async def work(text: str) -> int:
    """Returns at once."""
    return len(text)


@agent.workflow(slots=16)
async def flow(ctx: Context, text: str) -> int:
    """Takes a step, and calls a child."""
    return await ctx.step(len, text) + await ctx.call("work", text=text)
'''


def run(minutes: int = 60) -> Iterator[Figure]:
    """Yield the median memory and disk space of each sixth of the run."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "steady_agent.py"
        agent.write_text(AGENT)
        with (
            local_mesh(PEERS, [str(agent)], ["--retention", "1m"]) as (folder, up),
            Client(dir=folder) as client,
        ):
            store = next(Path(folder).glob("peers/*/partitions.db"))
            for part in range(1, PARTS + 1):
                memory, ends, runs = [], time.monotonic() + minutes * 60 / PARTS, 0
                while (began := time.monotonic()) < ends:
                    runs += _one_second(client.options(tags={"second": int(began)}))
                    memory.append(memory_mb(up))
                    print(f"{ends - began:.0f} s left ", end="\r", file=sys.stderr, flush=True)
                    time.sleep(max(0, began + 1 - time.monotonic()))
                name, note = f"part {part} of {PARTS}", f"{runs:,} runs"
                yield Figure(f"{name}: memory of three peers", statistics.median(memory), "MB")
                yield Figure(f"{name}: one store", store.stat().st_size / 2**20, "MB", note=note)


def _one_second(client: Client) -> int:
    """Submit the work of one second, wait for its results, and return the number of runs."""
    tasks = client.submit_many("work", [{"text": PAYLOAD}] * TASKS_PER_S)
    flows = client.submit_many("flow", [{"text": PAYLOAD}] * WORKFLOWS_PER_S)
    assert {each.result() for each in tasks} == {len(PAYLOAD)}
    assert {each.result() for each in flows} == {2 * len(PAYLOAD)}
    return len(tasks) + len(flows)
