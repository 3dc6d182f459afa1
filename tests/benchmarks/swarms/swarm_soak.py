"""The README's swarm at a fixed rate with a retention of one minute: do memory and disk level off?

Each chain's entries are deleted once its verdict has been checked. Chains are swept and Raft logs
are trimmed every five minutes, so a run of less than half an hour cannot show a plateau. The event
logs and flight recordings rotate at sizes that are lowered here, so that the run reaches them.
Memory grows until the caches are full, which takes up to 8,200 chains, or 1,000 with small caches.
"""

import asyncio
import itertools
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from statistics import mean

import psutil

from mesh import AsyncClient
from tests.benchmarks.figures import Figure, replicated_mesh
from tests.benchmarks.swarms.driver import AGENTS, IN_FLIGHT, PEERS
from tests.benchmarks.swarms.load import expect, incident
from tests.benchmarks.swarms.usage import families, heap_of, mapped_of

PARTS = 6
SAMPLE_S, TIMEOUT_S = 5, 120
LEVEL_KB = 2
"""A figure has levelled off if a chain adds at most this, about a hundredth of what it stores."""
OPTIONS = ["--retention", "1m", "--recording", "8"]
"""With these, a slow run also fills what the peers keep."""
FILES = {
    "journals": "journal.db",
    "other databases": ".db",
    "event logs": ".jsonl",
    "recordings": ".rec",
}
"""Kinds of files, by what their paths contain."""
OTHER_FILES = "search indexes and other files"


def run(minutes: int = 60, rate: float = 4, small_caches: bool = False) -> Iterator[Figure]:
    """Yield the means of all four peers together for each sixth of the run, and then a verdict."""
    parts, numbers = [], itertools.count()
    bent = "small-caches" if small_caches else "short-logs"
    with replicated_mesh(PEERS, [AGENTS], options=OPTIONS, bent=bent) as (folder, up):
        pids = [peer["pid"] for peer in up["peers"]]
        for part in range(1, PARTS + 1):
            samples, reached = asyncio.run(_part(folder, pids, numbers, minutes * 60 / PARTS, rate))
            parts.append({name: mean(it[name] for it in samples) / 1e6 for name in samples[0]})
            yield Figure(f"part {part} of {PARTS}: chains", reached, "/s", f"{rate:g}")
            for name, size in parts[-1].items():
                yield Figure(f"part {part} of {PARTS}: {name}", size, "MB")
    for name, size in parts[-1].items():
        growth = (size - parts[-2][name]) * 1000 / (reached * minutes * 60 / PARTS)
        verdict = "has levelled off" if growth <= LEVEL_KB else "still grows"
        yield Figure(f"final growth: {name}", growth, "kB a chain", f"<= {LEVEL_KB}", verdict)


async def _part(
    folder: Path, pids: list[int], numbers: Iterator[int], seconds: float, rate: float
) -> tuple[list[dict[str, int]], float]:
    """Return the samples of one part, and the rate that the mesh has kept up with."""
    samples, count, start, room = [], 0, time.monotonic(), asyncio.Semaphore(IN_FLIGHT)
    async with AsyncClient(dir=folder) as client, asyncio.TaskGroup() as chains:
        while (passed := time.monotonic() - start) < seconds:
            if passed >= len(samples) * SAMPLE_S:
                samples.append(await asyncio.to_thread(_sample, folder, pids))
            await room.acquire()
            chain = chains.create_task(_chain(client, next(numbers)))
            chain.add_done_callback(lambda _: room.release())
            count += 1
            await asyncio.sleep(start + count / rate - time.monotonic())
    return samples, count / (time.monotonic() - start)


async def _chain(client: AsyncClient, number: int) -> None:
    text, verdict = incident(number)
    report = await (await client.board.post({f"incidents/{number}": text})).wait(TIMEOUT_S)
    expect((report.state, await client.board.get(f"verdicts/{number}")), ("done", verdict))
    for prefix in ("incidents", "fixes", "verdicts"):
        await client.board.delete(f"{prefix}/{number}")


def _sample(folder: Path, pids: list[int]) -> dict[str, int]:
    sizes = dict.fromkeys((*FILES, OTHER_FILES), 0)
    for file in folder.rglob("*"):
        path = str(file.relative_to(folder))
        with suppress(FileNotFoundError):
            kind = next((kind for kind, text in FILES.items() if text in path), OTHER_FILES)
            sizes[kind] += file.stat().st_size
    processes = families(pids)
    workers = heap_of(filter(_is_worker, processes))
    peers = heap_of(itertools.filterfalse(_is_worker, processes))
    memory = {
        "memory of the peers": peers,
        "memory of the workers": workers,
        "memory with mapped files": peers + workers + mapped_of(pids, folder),
    }
    return memory | sizes


def _is_worker(process: psutil.Process) -> bool:
    """Tell a worker from a peer, and from the child in which a peer captures its state."""
    with suppress(psutil.NoSuchProcess):
        return "mesh.agent.worker" in process.cmdline()
    return False
