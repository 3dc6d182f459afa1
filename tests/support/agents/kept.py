"""Work that says in a file where it begins, and waits at gates that tests open."""

import time
from pathlib import Path

from mesh import Agent, Context

agent = Agent("kept")


def mark(path: str, line: str) -> None:
    """A line, whole."""
    with open(path, "a", encoding="utf-8") as file:
        file.write(f"{line}\n")


@agent.skill(slots=4, retries=5)
def numbered(ctx: Context, path: str, number: int, seconds: float = 0.0, gate: str = "") -> int:
    """Gives its number back after a while, or when a file is there."""
    mark(path, f"{number} {ctx.peer}")
    time.sleep(seconds)
    while gate and not Path(gate).exists():
        time.sleep(0.005)
    return number


@agent.workflow(slots=4)
async def chapters(ctx: Context, path: str, gates: list[str], count: int) -> list[int]:
    """Before each gate, and after the last, some steps and children, one after the other."""

    def page(number: int) -> int:
        mark(path, f"page {number}")
        return number

    def opens(gate: str) -> None:
        mark(path, f"at {Path(gate).name}")
        while not Path(gate).exists():
            time.sleep(0.005)

    written = []
    for chapter, gate in enumerate([*gates, ""]):
        for number in range(chapter * count, (chapter + 1) * count):
            written.append(int(await ctx.step(page, number)))
            written.append(int(await ctx.call("numbered", path=path, number=number)))
        if gate:
            await ctx.step(opens, gate)
    return written
