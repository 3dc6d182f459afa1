"""Workflows that tests lose the peers of. What runs writes a line."""

import time
from pathlib import Path

from mesh import Agent, Context, RetryAfter

agent = Agent("flows")


def mark(path: str, line: str) -> None:
    with open(path, "a", encoding="utf-8") as file:
        file.write(f"{line}\n")


@agent.skill(slots=4)
def marked(path: str, index: int) -> int:
    mark(path, f"child {index}")
    return index


@agent.workflow
async def flow(ctx: Context, path: str, gate: str, count: int) -> list[int]:
    """Some steps and children, a step that lasts until there is a file, and the same again."""

    def here(index: int) -> int:
        mark(path, f"step {index}")
        return index

    def hold() -> None:
        mark(path, f"hold {ctx.peer}")
        while not Path(gate).exists():
            time.sleep(0.01)

    async def both(index: int) -> int:
        return int(await ctx.step(here, index)) + int(
            await ctx.call("marked", path=path, index=index)
        )

    before = await ctx.gather(*(both(index) for index in range(count)))
    await ctx.step(hold)
    after = await ctx.gather(*(both(index) for index in range(count, 2 * count)))
    return [*before, *after]


@agent.workflow
async def naps(ctx: Context, path: str, seconds: float) -> int:
    """Begins, is put away, and goes on."""
    await ctx.step(mark, path, "began")
    mark(path, "attempt")
    await ctx.sleep(seconds)
    return ctx.attempt


@agent.skill(retries=2, backoff=0.01)
def fails(path: str) -> None:
    mark(path, "fails")
    raise OSError("ink is out")


@agent.skill(retries=2, backoff=0.01)
async def calls_fails(ctx: Context, path: str) -> None:
    mark(path, "calls")
    await ctx.call("fails", path=path)


@agent.workflow(retries=2, backoff=0.01)
async def calls_both(ctx: Context, path: str) -> None:
    mark(path, "workflow")
    await ctx.call("calls_fails", path=path)


@agent.skill(retries=1, backoff=60)
def comes_back(ctx: Context) -> int:
    if ctx.attempt == 1:
        raise RetryAfter(0.01, "429")
    return ctx.attempt
