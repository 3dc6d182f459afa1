"""A deep queue, many suspended workflows and a long history, on three real peers.

The queue waits because its handlers do: they return only once a file exists. Each peer is pinged
all the time, which shows the longest time for which its event loop was held up.
"""

import itertools
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil

from mesh.client import Client
from tests.benchmarks.figures import Figure, local_mesh, mesh
from tests.benchmarks.pings import pinging

PEERS = 3
PAYLOAD = "x" * 1024
CHUNK = 10_000
QUIET_S = 6
DRAINED = 20_000
"""How many tasks at the head of the queue are timed."""
AGENT = '''"""Work that waits for a file, and a workflow that waits for a message."""
import os

import anyio

from mesh import Agent, Context

agent = Agent("backlog")
OPEN = os.path.join(os.path.dirname(__file__), "open")


@agent.skill(slots=8, timeout=86400)
async def work(text: str) -> int:
    """Returns once the queue has been opened."""
    while not os.path.exists(OPEN):
        await anyio.sleep(0.2)
    return len(text)


@agent.workflow(slots=256)
async def waits(ctx: Context, text: str) -> str:
    """Waits for a message."""
    return await ctx.receive("go")
'''


def run(tasks: int = 100_000, workflows: int = 0) -> Iterator[Figure]:
    """Queue this many tasks of 1 KiB and suspend this many workflows, restart, and drain."""
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agent = Path(scratch) / "backlog_agent.py"
        agent.write_text(AGENT)
        with local_mesh(PEERS, [str(agent)]) as (folder, up):
            time.sleep(2)
            idle = memory_mb(up)
            yield Figure("memory of three idle peers", idle, "MB")
            with Client(dir=folder) as client, pinging(folder) as pauses:
                if workflows:
                    yield _submitted(client, "waits", workflows)
                    _until(lambda: _count(client, "waiting") >= workflows, "workflows suspend")
                    yield from pauses("while they start")
                    yield from _memory(up, idle)
                yield _submitted(client, "work", tasks)
                yield from pauses("while accepting")
                yield from _memory(up, idle)
                store = next(Path(folder).glob("peers/*/partitions.db")).stat().st_size
                yield Figure("disk of one replica", store / (tasks + workflows), "B a task")
                yield from _searches(client, tasks)
            up, took = _restarted(folder, up)
            yield Figure("from kill -9 of all until work is accepted", took, "s", "< 3")
            with Client(dir=folder) as client, pinging(folder) as pauses:
                yield _drained(client, agent.with_name("open"), min(DRAINED, tasks))
                yield from pauses("while draining")
                yield from _memory(up, idle)


def _submitted(client: Client, skill: str, count: int) -> Figure:
    began = time.monotonic()
    for done in range(0, count, CHUNK):
        inputs = itertools.repeat({"text": PAYLOAD}, min(CHUNK, count - done))
        client.options(tags={"chunk": done}).submit_many(skill, inputs)
        print(f"{skill}: {done + CHUNK:,} of {count:,}", end="\r", file=sys.stderr, flush=True)
    return Figure(f"{count:,} × {skill} accepted in batches", count / _since(began), "/s")


def _searches(client: Client, tasks: int) -> Iterator[Figure]:
    oldest = client.tasks(tags={"chunk": 0}, limit=1)[0]["accepted"]
    for name, filters in (
        ("all", {}),
        ("a skill", {"skill": "work"}),
        ("the oldest tag", {"tags": {"chunk": 0}}),
        ("the oldest time", {"until": oldest}),
    ):
        began = time.monotonic()
        page = client.tasks(limit=100, **filters)
        took = _since(began)
        assert len(page) == 100 or tasks < CHUNK, (name, len(page))
        yield Figure(f"first page of {name}", took, "s", "< 0.5")


def _restarted(folder: Path, up: dict) -> tuple[dict, float]:
    for peer in up["peers"]:
        os.kill(peer["pid"], signal.SIGKILL)
    time.sleep(0.3)
    began = time.monotonic()
    up = mesh("up", "-n", str(PEERS), "--detach", folder=folder)[-1]
    with Client(dir=folder) as client:
        # A caller's key needs a majority of its partition.
        client.options(key="after the restart", delay=86400).submit("work", text="")
    return up, _since(began)


def _drained(client: Client, gate: Path, count: int) -> Figure:
    gate.touch()
    began = time.monotonic()
    _until(lambda: _count(client, "done") >= count, "tasks end")
    figure = Figure("tasks drained", _count(client, "done") / _since(began), "/s")
    gate.unlink()
    return figure


def _count(client: Client, state: str) -> int:
    told = client.ask("tasks", {"states": [state], "limit": 1, "everywhere": True})
    return len(told["tasks"]) + told["left"]


def _until(is_done: Callable[[], bool], what: str, patience_s: float = 3600) -> None:
    began = time.monotonic()
    while not is_done():
        assert _since(began) < patience_s, f"waited in vain until the {what}"
        time.sleep(0.25)


def _since(began: float) -> float:
    return time.monotonic() - began


def _memory(up: dict, idle_mb: float) -> Iterator[Figure]:
    yield Figure("memory over idle, at once", memory_mb(up) / idle_mb, "")
    time.sleep(QUIET_S)
    yield Figure(f"the same {QUIET_S} s later", memory_mb(up) / idle_mb, "", "< 2")


def memory_mb(up: dict) -> float:
    """Return the proportional set size of the peers that `mesh up` has printed."""
    return sum(psutil.Process(peer["pid"]).memory_full_info().pss for peer in up["peers"]) / 2**20
