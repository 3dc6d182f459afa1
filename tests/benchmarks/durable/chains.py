"""What waiting for posted chains costs on three real peers, beside the same work without it."""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path

from mesh import Agent, AsyncClient, Context
from tests.benchmarks.figures import REPLICAS, Figure, median, replicated_mesh

HOPS, SINGLES, CHAINS, POSTS_AT_ONCE = 5, 30, 1000, 50
MANY_HOPS = 3
"""The hops of each chain when there are many."""

agent = Agent("relay")


@agent.on("hops/", slots=16)
async def pass_on(ctx: Context, key: str, value: int) -> None:
    name = key.split("/")[1]
    await ctx.board.put(f"hops/{name}/{value + 1}" if value < HOPS else f"ends/{name}", value + 1)


def run(rounds: int = 3) -> Iterator[Figure]:
    """Compare single chains in turns, and then many at once."""
    with replicated_mesh(REPLICAS, [__file__]) as (folder, _):
        yield from asyncio.run(_figures(folder, rounds))


async def _figures(folder: Path, rounds: int) -> list[Figure]:
    async with AsyncClient(dir=folder) as client:
        cursor = await _watched(client, "first", "")
        pairs = []
        for n in range(SINGLES):
            began = time.perf_counter()
            cursor = await _watched(client, f"watched-{n}", cursor[1])
            by_hand = cursor[0] - began
            await asyncio.sleep(0.05)  # The last task's end is committed meanwhile.
            pairs.append((by_hand * 1000, await _awaited(client, f"awaited-{n}") * 1000))
        by_hand, posted = map(median, zip(*pairs, strict=True))
        rates = [
            [await _rate(client, f"{way}-{n}", way) for way in ("put", "post", "wait")]
            for n in range(rounds)
        ]
    put, unawaited, awaited = map(median, zip(*rates, strict=True))
    return [
        Figure("five hops, watched by hand", by_hand, "ms"),
        Figure("five hops, posted and awaited", posted, "ms"),
        Figure("their ratio", posted / by_hand, "times", "<= 2"),
        Figure("reactions to plain writes", put, "/s"),
        Figure("reactions in 1,000 posted chains", unawaited, "/s"),
        Figure("the same while all are awaited", awaited, "/s"),
        Figure("awaited over not awaited", awaited / unawaited, "times", ">= 0.6"),
        Figure("awaited over plain writes", awaited / put, "times"),
    ]


async def _watched(client: AsyncClient, name: str, since: str) -> tuple[float, str]:
    """Write an entry, and return when the last hop's entry showed, with the watch's cursor."""
    await client.board.put(f"hops/{name}/1", 1)
    async for change in client.board.watch("ends/", since=since):
        if change.key == f"ends/{name}":
            return time.perf_counter(), change.cursor
    raise RuntimeError("the watch has ended")


async def _awaited(client: AsyncClient, name: str) -> float:
    began = time.perf_counter()
    chain = await client.board.post({f"hops/{name}/1": 1})
    report = await chain.wait(60)
    took = time.perf_counter() - began
    if report.state != "done" or await client.board.get(f"ends/{name}") is None:
        raise RuntimeError(f"the chain has not finished: {report}")
    return took


async def _rate(client: AsyncClient, name: str, way: str) -> float:
    """Start all chains while their reaction is paused, and time them until all waits have ended."""
    before = await _done(client)
    await client.pause(reaction="pass_on")
    chains, start = [], HOPS - MANY_HOPS + 1
    for first in range(0, CHAINS, POSTS_AT_ONCE):
        entries = [{f"hops/{name}-{n}/0": start} for n in range(first, first + POSTS_AT_ONCE)]
        write = client.board.put_many if way == "put" else client.board.post
        chains += await asyncio.gather(*map(write, entries))
    waits = [asyncio.ensure_future(each.wait(600)) for each in chains if way == "wait"]
    await asyncio.sleep(2)
    began = time.perf_counter()
    await client.resume(reaction="pass_on")
    while await _done(client) < before + CHAINS * MANY_HOPS:  # noqa: ASYNC110
        await asyncio.sleep(0.2)
    if any(report.state != "done" for report in await asyncio.gather(*waits)):
        raise RuntimeError("a chain has not finished")
    return CHAINS * MANY_HOPS / (time.perf_counter() - began)


async def _done(client: AsyncClient) -> int:
    return sum(row["done"] for row in await client.reactions())
