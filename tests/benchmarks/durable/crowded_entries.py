"""A burst of entries with three reactions each, and ten rivals on one entry, on real peers."""

import time
from collections.abc import Iterator

import psutil

from mesh import Agent, Client, Context
from tests.benchmarks.figures import REPLICAS, Figure, replicated_mesh

NEW, BATCH, RIVALS, PRIZES = {"state": "new"}, 1000, 10, 50

agent = Agent("crowd")


@agent.on("orders/", where=NEW)
async def check(ctx: Context, key: str) -> None:
    await ctx.board.put(key, {"state": "checked"})


@agent.on("orders/", where=NEW, keep_state=True)
async def mail(ctx: Context, key: str) -> None:
    pass


@agent.on("orders/", where=NEW, keep_state=True)
async def audit(ctx: Context, key: str) -> None:
    pass


def declare_rival(name: str) -> None:
    @agent.on("prizes/", name=name, where=NEW, keep_state=True)
    async def rival(ctx: Context, key: str) -> None:
        if not (await ctx.board.put(key, {"state": name})).yielded:
            await ctx.board.increment("stats/won")


for number in range(RIVALS):
    declare_rival(f"rival{number}")


def run(entries: int = 10_000) -> Iterator[Figure]:
    """Handle the burst and the rivals, check the results, and follow the largest peer's memory."""
    with replicated_mesh(REPLICAS, [__file__]) as (folder, up), Client(dir=folder) as client:
        peers = [psutil.Process(peer["pid"]) for peer in up["peers"]]
        began, tasks = time.perf_counter(), 3 * entries
        for first in range(0, entries, BATCH):
            numbers = range(first, min(entries, first + BATCH))
            client.board.put_many({f"orders/{n}": NEW for n in numbers})
        for quarter in range(1, 5):
            peak = _peak_until(client, peers, tasks * quarter // 4)
            yield Figure(f"the largest peer in quarter {quarter} of the burst", peak, "MiB")
        yield Figure("its tasks", tasks / (time.perf_counter() - began), "/s")
        client.board.put_many({f"prizes/{n}": NEW for n in range(PRIZES)})
        peak = _peak_until(client, peers, tasks + RIVALS * PRIZES)
        yield Figure(f"the largest peer with {RIVALS} rivals on each entry", peak, "MiB")
        time.sleep(1)
        done = {row["reaction"]: row["done"] for row in client.reactions()}
        won = client.board.get("stats/won")
        if won != PRIZES or {done[name] for name in ("check", "mail", "audit")} != {entries}:
            raise RuntimeError(f"{won} of {PRIZES} prizes were won, and the tasks are {done}")


def _peak_until(client: Client, peers: list[psutil.Process], done: int) -> float:
    peak = 0
    while True:
        peak = max(peak, *(each.memory_info().rss for each in peers))
        rows = client.reactions()
        if lost := [row for row in rows if row["failed"] or row["missed"]]:
            raise RuntimeError(f"work was lost: {lost}")
        if sum(row["done"] for row in rows) >= done:
            return peak / 2**20
        time.sleep(1)
