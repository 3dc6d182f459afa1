"""A workflow that asks 3 or 30 agents with `ctx.consult_all`, beside as many ordinary calls."""

import tempfile
import time
from pathlib import Path

from mesh.client import Client
from tests.benchmarks.figures import Figure, median, replicated_mesh

SIZES = (3, 30)
WARM_UP, ROUNDS = 3, 20
WAYS = {"all": "all agents", "best": "the best 3", "map": "as many ordinary calls"}
AGENTS = """
from mesh import Agent, Bid, Context


def juror(number: int) -> Agent:
    agent = Agent(f"juror-{{number}}")

    @agent.skill
    async def assess(claim: int) -> str:
        return "clean"

    @agent.quote("assess")
    async def quote() -> Bid:
        return Bid(cost=number)

    return agent


globals().update({{f"juror_{{number}}": juror(number) for number in range({size})}})
clerk = Agent("clerk")


@clerk.workflow
async def settle(ctx: Context, way: str, claim: int) -> int:
    if way == "map":
        return len(await ctx.map("assess", [{{"claim": claim}}] * {size}))
    chosen = ctx.options(best=3) if way == "best" else ctx
    return len(await chosen.consult_all("assess", claim=claim))
"""


def run() -> list[Figure]:
    """Time the ways in turns, so that all meet the same machine."""
    return [figure for size in SIZES for figure in _measure(size)]


def _measure(size: int) -> list[Figure]:
    elapsed: dict[str, list[float]] = {way: [] for way in WAYS}
    with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
        agents = Path(scratch) / "jurors.py"
        agents.write_text(AGENTS.format(size=size))
        with replicated_mesh(3, [str(agents)]) as (folder, _), Client(dir=folder) as client:
            for claim, way in enumerate(list(WAYS) * (WARM_UP + ROUNDS)):
                began = time.perf_counter()
                answers = client.call("settle", way=way, claim=claim)
                elapsed[way].append((time.perf_counter() - began) * 1000)
                assert answers == (3 if way == "best" else size)
    return [
        Figure(f"{name}, {size} agents: p50", median(elapsed[way][WARM_UP:]), "ms")
        for way, name in WAYS.items()
    ]
