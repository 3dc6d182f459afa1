"""Agents that call agents, and say in a file when each of them begins and ends."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from mesh import Agent, Context

agent = Agent("tree")


@contextmanager
def told(path: str, name: str) -> Iterator[None]:
    """Says that a handler of this process runs, and that it does no more."""
    _tell(path, f"begin {name} {os.getpid()}")
    try:
        yield
    finally:
        _tell(path, f"end {name} {os.getpid()}")


def _tell(path: str, line: str) -> None:
    with Path(path).open("a") as file:
        file.write(line + "\n")


@agent.skill(slots=50)
def paid(path: str) -> int:
    """Something that nobody wants to pay for twice."""
    with told(path, "paid"):
        return 7


@agent.skill(slots=50)
async def leaf(ctx: Context, path: str, gate: str) -> int:
    """Ends when a file is there."""
    with told(path, "leaf"):
        while not Path(gate).exists():  # noqa: ASYNC240  # a local file
            await ctx.sleep(0.05)
        return 1


@agent.skill(slots=50)
async def middle(ctx: Context, path: str, gate: str) -> int:
    """Has a child that ends at once, and one that does not."""
    with told(path, "middle"):
        seven: int = await ctx.call("paid", path=path)
        one: int = await ctx.call("leaf", path=path, gate=gate)
        return seven + one


@agent.skill(slots=50)
async def root(ctx: Context, path: str, gate: str) -> int:
    """The topmost one."""
    with told(path, "root"):
        value: int = await ctx.call("middle", path=path, gate=gate)
        return value
