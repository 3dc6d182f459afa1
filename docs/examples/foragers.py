"""Agents that divide a list of work among themselves without sending each other messages.

    mesh up -n 3 --agents docs/examples/foragers.py --detach
    python docs/examples/foragers.py          # simulates runs with and without marks

Each item of work, called a patch, is a blackboard entry under ``patches/``. Its result is stored
under ``harvest/``. Before an agent starts on a patch, it leaves a mark (a pheromone), which is a
number that decays over time. The other agents skip patches that have a strong mark.

If an agent dies, its mark decays and another agent takes the patch. Two agents that look at the
same moment may choose the same patch, so the work must be safe to do twice.
"""

import random
from collections.abc import AsyncIterator
from typing import Any

from mesh import Agent, Context
from mesh.agent.rules import follow_marks

agent = Agent("foragers")
STRONG = 0.5
"""Agents skip a patch whose mark is at least this strong. A new mark has a strength of 1."""


@agent.skill(timeout=900, slots=2)
async def forage(
    ctx: Context, patch_s: float = 0.2, half_life: float = 2.0, marks: bool = True
) -> int:
    """Works on patches until none is left, and returns how many it worked on.

    Args:
        ctx: The task's context.
        patch_s: The seconds that one patch takes.
        half_life: The seconds in which a mark loses half its strength. Choose several times
            `patch_s`, and more than the difference between the peers' clocks.
        marks: Whether to use marks. Without them, agents choose patches at random.
    """
    board, rng = ctx.board, random.Random(ctx.task)
    visited = 0
    while True:
        harvest = await names(board.ls("harvest/"))
        patches = await names(board.ls("patches/"))
        left = [name for name in patches if name not in harvest]
        if not left:
            return visited
        strengths = await names(board.ls("marks/")) if marks else {}
        # The weaker its mark, the more likely a patch is to be chosen.
        weights = {name: max(0.0, STRONG - strengths.get(name, 0.0)) for name in left}
        if not any(weights.values()):
            await ctx.sleep(patch_s / 4)
            continue
        name = follow_marks(weights, rng, explore=0)
        if marks:
            await board.deposit(f"marks/{name}", half_life=half_life)
        await ctx.sleep(patch_s)  # This stands for the real work.
        await board.put(f"harvest/{name}", f"what grew on {patches[name]}")
        visited += 1


async def names(entries: AsyncIterator[Any]) -> dict[str, Any]:
    """Returns the entries' values by key, without the key's prefix."""
    return {entry.key.partition("/")[2]: entry.value async for entry in entries}


def visits(seed: int, marks: bool, patches: int = 60, foragers: int = 6) -> int:
    """Counts how often patches are worked on in a simulated mesh, including duplicates."""
    from mesh.testing import LocalMesh

    with LocalMesh(peers=3, agents=agent, seed=seed) as mesh:
        mesh.client.board.put_many({f"patches/{n}": n for n in range(patches)})
        how = {"patch_s": 5.0, "half_life": 90.0, "marks": marks}
        return sum(mesh.client.map("forage", [how] * foragers))


if __name__ == "__main__":
    print("seed  patches  visits without marks  with marks")
    for seed in range(5):
        print(f"{seed:4}  {60:7}  {visits(seed, False):20}  {visits(seed, True):10}")
