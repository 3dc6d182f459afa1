"""Token streams on three real peers: their processor time, and how late a reader gets a token."""

import asyncio
import json
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import psutil

from mesh import Agent, AsyncClient, Context
from tests.benchmarks.figures import REPLICAS, Figure, environment_of, median, replicated_mesh

STREAMS, TOKENS_PER_S, STREAM_S = 20, 50, 6

agent = Agent("speaking")


async def tokens(count: int) -> AsyncIterator[list]:
    """Stand in for a model. Each token has its number, and the time when it was made."""
    began = time.monotonic()
    for number in range(count):
        await asyncio.sleep(began + number / TOKENS_PER_S - time.monotonic())
        yield [number, time.monotonic()]


@agent.workflow(slots=1000)
async def speak(ctx: Context, count: int) -> AsyncIterator[list]:
    """Stream one answer from a step."""
    async for token in ctx.stream_step(tokens, count):
        yield token


def processor_ms(peers: list[int]) -> Counter[str]:
    """Return the processor time so far of the peers, of their workers, and of this client."""
    used = Counter({"the client": time.process_time() * 1e3})
    for peer in map(psutil.Process, peers):
        for process in (peer, *peer.children(recursive=True)):
            spent = sum(process.cpu_times()[:2]) * 1e3
            used["peers" if process is peer else "workers"] += spent
            used["the mesh"] += spent
    return used


async def measure(folder: str, peers: list[int]) -> dict[str, float]:
    """Read streams that start over one second, and return each figure in milliseconds."""
    firsts, delays = [], []

    async def read(after_s: float) -> None:
        await asyncio.sleep(after_s)
        began, numbers = time.monotonic(), []
        async for number, made in client.stream("speak", count=TOKENS_PER_S * STREAM_S):
            if not numbers:
                firsts.append((time.monotonic() - began) * 1e3)
            delays.append((time.monotonic() - made) * 1e3)
            numbers.append(number)
        if numbers != list(range(TOKENS_PER_S * STREAM_S)):
            raise RuntimeError(f"a stream had the tokens {numbers}")

    async with AsyncClient(dir=folder) as client:
        await asyncio.gather(*[client.call("speak", count=2) for _ in range(STREAMS)])
        before = processor_ms(peers)
        await asyncio.gather(*[read(each / STREAMS) for each in range(STREAMS)])
        used = processor_ms(peers) - before
    return {
        **{f"processor time a token, {who}": ms / len(delays) for who, ms in sorted(used.items())},
        "from the call to the first token, median": median(firsts),
        "from the yield to the reader, median": median(delays),
        "from the yield to the reader, 99th percentile": statistics.quantiles(delays, n=100)[-1],
    }


def measure_with(python: str) -> dict[str, float]:
    """Measure the peers, workers and client of the version that `python` has installed."""
    with replicated_mesh(REPLICAS, [__file__], python=python) as (folder, up):
        command = [python, "-P", __file__, str(folder), *(str(each["pid"]) for each in up["peers"])]
        return json.loads(subprocess.check_output(command, env=environment_of(python)))


def run(beside: Path | None = None) -> Iterator[Figure]:
    """Measure this checkout, and compare it with another one if that is given."""
    other = measure_with(str(beside / ".venv/bin/python")) if beside else None
    for name, ms in measure_with(sys.executable).items():
        note = f"{ms / other[name]:.2f} of the other's {other[name]:.3f}" if other else ""
        yield Figure(name, ms, "ms", note=note)


if __name__ == "__main__":
    print(json.dumps(asyncio.run(measure(sys.argv[1], list(map(int, sys.argv[2:]))))))
