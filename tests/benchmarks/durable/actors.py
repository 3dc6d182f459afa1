"""Calls of a counter actor on three real peers, and what idle actors cost."""

import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from mesh import Agent, Client, Context
from tests.benchmarks.figures import REPLICAS, Figure, median, replicated_mesh

CALLERS = 8

agent = Agent("counting")
counter = agent.actor("counter", key="name")


@counter.handler
async def add(ctx: Context, name: str) -> int:
    count: int = await ctx.memory.get("count", 0) + 1
    await ctx.memory.set("count", count)
    return count


def calls(client: Client, names: list[str], callers: int) -> tuple[float, float]:
    """Call the counters, check each count, and return the calls a second and their median in ms."""

    def call(name: str) -> tuple[str, int, float]:
        began = time.perf_counter()
        return name, client.call("add", name=name), time.perf_counter() - began

    with ThreadPoolExecutor(callers) as pool:
        began = time.perf_counter()
        done = list(pool.map(call, names))
        rate = len(names) / (time.perf_counter() - began)
    expected = [(name, n + 1) for name, times in Counter(names).items() for n in range(times)]
    if sorted(each[:2] for each in done) != sorted(expected):
        raise RuntimeError("a counter gave a count twice, or skipped one")
    return rate, median([1000 * each[2] for each in done])


def run() -> Iterator[Figure]:
    """Measure one caller, many keys and one busy key."""
    with replicated_mesh(REPLICAS, [__file__]) as (folder, _), Client(dir=folder) as client:
        calls(client, ["warm"] * 20, 1)
        yield Figure("one call after the other", calls(client, ["one"] * 500, 1)[1], "ms")
        many = [f"many{number % 200}" for number in range(2000)]
        yield Figure(f"200 keys, {CALLERS} callers", calls(client, many, CALLERS)[0], "/s")
        yield Figure(f"one key, {CALLERS} callers", calls(client, ["hot"] * 800, CALLERS)[0], "/s")
