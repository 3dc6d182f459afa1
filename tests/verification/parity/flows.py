"""Workflows whose ends are compared between simulated and real worker processes."""

import dataclasses
from typing import Any

from mesh.agent import Agent, Context, NoRetry, RetryAfter, StepFailed, Unanswered

agent = Agent("flows")
tried: list[str] = []


@dataclasses.dataclass
class Score:
    value: int


def rated(text: str) -> Score:
    return Score(len(text))


def refuses() -> None:
    raise NoRetry("never")


def liar() -> int:
    return "three"  # type: ignore[return-value]


def tires(name: str) -> int:
    tried.append(name)
    if tried.count(name) % 3:
        raise RetryAfter(0.01, "429")
    return 3


async def waits_itself(ctx: Context) -> str:
    await ctx.sleep(0.01)
    return "woke"


@agent.skill(retries=0)
def inks(n: int) -> int:
    if n > 2:
        raise OSError("ink is out")
    return n


@agent.workflow
async def steps(ctx: Context) -> dict[str, Any]:
    async def both(n: int) -> int:
        score = await ctx.step(rated, "x" * n)
        return score.value + await ctx.call(inks, n=n)

    return {
        "score": (await ctx.step(rated, "tide")).value,
        "branches": list(await ctx.gather(both(1), both(2))),
        "map": await ctx.map(inks, [{"n": n} for n in range(3)]),
        "tires": await ctx.step(tires, ctx.task),
        "woke": await ctx.step(waits_itself, ctx),
    }


@agent.workflow
async def failures(ctx: Context) -> list[str]:
    told = []
    for function in (refuses, liar):
        try:
            await ctx.step(function)
        except StepFailed as error:
            told.append(f"{error.step} {error.kind}: {error.message.partition(chr(10))[0]}")
    try:
        await ctx.receive("word", timeout=0.01)
    except Unanswered as error:
        told.append(f"{error.step} {error.kind}")
    return told


@agent.workflow(retries=2)
async def spent(ctx: Context) -> None:
    await ctx.call(inks, n=3)


@agent.workflow(retries=0)
async def in_a_step(ctx: Context) -> None:
    async def asks() -> None:
        await ctx.call(inks, n=1)

    await ctx.step(asks)


@agent.workflow
async def goes_on(ctx: Context) -> int:
    seen: int = await ctx.step(int, (ctx.state or 0) + 1)
    return seen if seen == 3 else ctx.go_on(seen)
