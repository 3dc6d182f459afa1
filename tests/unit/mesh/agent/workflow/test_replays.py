"""Workflows of any shape, lost at any moment: they end as they would have without a loss."""

import random
from collections.abc import Iterator
from typing import Any

import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from mesh.agent import Context
from mesh.local.messages import Keep, Submit
from tests.support.workers.custody import Custody, decode

PARTS = st.recursive(
    st.sampled_from(["call", "step", "map", "note"]),
    lambda inner: st.lists(st.lists(inner, max_size=3), min_size=1, max_size=3),
    max_leaves=8,
)
"""Steps, and lists of branches, which are lists of the same."""


def made(parts: list[Any], ran: list[str]) -> Any:
    """A workflow of these parts, which tells in which order its steps ended."""

    async def flow(ctx: Context) -> list[Any]:
        came: list[Any] = []

        async def follow(parts: list[Any], names: Iterator[int], at: str) -> None:
            for part in parts:
                name = f"{at}.{next(names)}"
                if part == "call":
                    came.append(await ctx.call("echo", name=name))
                elif part == "step":
                    came.append(await ctx.step(work, name))
                elif part == "map":
                    came.append(await ctx.map("echo", [{"name": name}, {"name": name + "'"}]))
                elif part == "note":
                    came.append([name, ctx.random.random(), await ctx.now()])
                else:
                    parts = [(each, iter(range(9)), f"{name}-{i}") for i, each in enumerate(part)]
                    await ctx.gather(*(follow(*each) for each in parts))

        async def work(name: str) -> str:
            ran.append(name)
            return name

        await follow(parts, iter(range(9)), "")
        return came

    return flow


@given(
    st.lists(PARTS, min_size=1, max_size=4),
    st.lists(st.integers(1, 15), max_size=4),
    st.randoms(use_true_random=False),
)
def test_a_lost_workflow_goes_on_where_it_was(
    parts: list[Any], losses: list[int], rng: random.Random
) -> None:
    ran: list[str] = []
    called: list[str] = []

    def echo(name: str) -> str:
        called.append(name)
        return name

    async def run() -> None:
        custody = Custody(made(parts, ran), echo=echo)
        custody.pause = lambda place: rng.uniform(0.01, 1)
        for loss in losses:
            ended, asked = list(custody.ended), len(custody.asked)
            end = await custody.lose(loss)
            assert not set(ended) & set(places(custody.asked[asked:])), "what ended is not asked"
            if end is not None:
                break
        custody.answers = 0
        value = await custody.value()
        assert len(set(called)) == len(called), "each child was made once"
        assert await custody.value() == value
        kept = [
            step.value for step in map(custody.steps.get, custody.ended) if step.label == "work"
        ]
        assert [name for name in value if name in ran] == [decode(each) for each in kept]

    trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))


def places(asked: list[Any]) -> Iterator[str]:
    """Where whatever an attempt asked for stands."""
    for message in asked:
        if isinstance(message, Keep):
            yield message.place
        elif isinstance(message, Submit):
            yield from message.places


async def test_the_end_of_a_branch_says_nothing_again_once_the_handler_had_gone_on() -> None:
    async def branch(ctx: Context, name: str) -> None:
        await ctx.now()
        ctx.log(name)

    async def handler(ctx: Context) -> None:
        await ctx.gather(branch(ctx, "a"), ctx.gather(branch(ctx, "b")))
        await ctx.now()

    custody = Custody(handler)
    await custody.value()
    await custody.value()
    assert sorted(custody.told) == ["a", "b"]
