"""The memory that idle actors add to a real peer, which stores and leads all of them."""

import time
from collections.abc import Iterator

from mesh import Agent, Client, Context
from tests.benchmarks.figures import Figure, local_mesh
from tests.benchmarks.tasks.backlog import memory_mb

CHUNK, REPORTS = 250, 10
REST_S = 10

agent = Agent("remembering")
note = agent.actor("note", key="number")


@note.handler
async def write(ctx: Context, number: int) -> None:
    await ctx.memory.set("text", f"note {number}")


@note.query
async def read(ctx: Context, number: int) -> str:
    return str(await ctx.memory.get("text"))


def run(actors: int = 1_000_000) -> Iterator[Figure]:
    """Give each of this many actors one turn, and measure the peer on the way."""
    with local_mesh(1, [__file__]) as (folder, up), Client(dir=folder) as client:
        client.call("write", number=-1)
        before_mb, share = memory_mb(up), actors // REPORTS
        for last in range(share, actors + 1, share):
            for first in range(last - share, last, CHUNK):
                inputs = [{"number": n} for n in range(first, min(first + CHUNK, last))]
                list(client.map("write", inputs))
            time.sleep(REST_S)
            yield Figure(f"added by {last:,} idle actors", memory_mb(up) - before_mb, "MB", "< 50")
        for number in range(0, share * REPORTS, max(1, actors // 100)):
            if client.call("read", number=number) != f"note {number}":
                raise RuntimeError(f"the actor {number} has lost its memory")
