"""A name stands for one step of a run. A key may be used again, for an equal step only."""

import pytest
import trio

from mesh.agent import Context
from mesh.local.messages import Submit
from tests.support.workers.custody import Custody, decode, refusal_of

STEPS = {
    "step": lambda view, number: view.step(abs, number),
    "call": lambda view, number: view.call("echo", number=number),
    "submit": lambda view, number: view.submit("echo", number=number),
    "map": lambda view, number: view.map("echo", [{"number": number}, {"number": 0}]),
    "ask": lambda view, number: view.ask("Pay it?", about=number),
    "receive": lambda view, number: view.receive(f"news {number}"),
}


async def finished(custody: Custody):
    while (end := await custody.attempt()).status == "away":
        for place in decode(end.value):
            custody.end(place, "yes")
    return end


@pytest.mark.parametrize("option", ["key", "name"])
@pytest.mark.parametrize("kind", STEPS)
async def test_one_name_or_key_for_two_different_steps_is_an_error(kind, option) -> None:
    async def flow(ctx: Context) -> None:
        for number in (1, 2):
            await STEPS[kind](ctx.options(**{option: "item"}), number)

    custody = Custody(flow, echo=lambda number: number)
    end = await finished(custody)
    assert refusal_of(end) == "KeyConflict"
    assert "'item" in end.error_message


async def test_one_key_for_sleeps_of_different_lengths_is_an_error() -> None:
    async def flow(ctx: Context) -> None:
        for seconds in (60, 3600):
            await ctx.options(key="nap").sleep(seconds)

    assert refusal_of(await finished(Custody(flow))) == "KeyConflict"


async def test_one_key_for_steps_of_different_kinds_is_an_error() -> None:
    async def flow(ctx: Context) -> None:
        await ctx.options(key="item").step(abs, 1)
        await ctx.options(key="item").ask("Pay it?")

    end = await Custody(flow).attempt()
    assert refusal_of(end) == "KeyConflict"
    assert "abs(1)" in end.error_message
    assert "Pay it?" in end.error_message


async def test_a_name_is_not_used_twice_even_for_equal_steps() -> None:
    async def flow(ctx: Context) -> None:
        for _ in range(2):
            await ctx.options(name="approval").ask("Pay it?")

    assert refusal_of(await finished(Custody(flow))) == "KeyConflict"


@pytest.mark.parametrize("is_concurrent", [False, True])
async def test_equal_steps_under_one_key_run_once(is_concurrent) -> None:
    ran: list[int] = []

    async def charge(cents: int) -> int:
        ran.append(cents)
        await trio.lowlevel.checkpoint()
        return len(ran)

    async def flow(ctx: Context) -> list[int]:
        once = ctx.options(key="charge", repeatable=False)
        if is_concurrent:
            return list(await ctx.gather(once.step(charge, 5), once.step(charge, 5)))
        return [await once.step(charge, 5), await once.step(charge, 5)]

    custody = Custody(flow)
    assert await custody.value() == await custody.value() == [1, 1]
    assert ran == [5]


async def test_equal_calls_under_one_key_join_in_any_order_of_their_inputs() -> None:
    async def flow(ctx: Context) -> list[int]:
        keyed = ctx.options(key="sum")
        return [await keyed.call("add", a=1, b=2), await keyed.call("add", b=2, a=1)]

    custody = Custody(flow, add=lambda a, b: a + b)
    assert await custody.value() == [3, 3]
    assert len(custody.steps) == 1


async def test_a_name_is_no_idempotency_key() -> None:
    async def flow(ctx: Context) -> None:
        await ctx.options(name="tides").call("level")
        await ctx.options(key="tides").call("level")

    custody = Custody(flow, level=1)
    await custody.value()
    assert [each.keys for each in custody.asked if isinstance(each, Submit)] == [[], ["tides"]]


async def test_named_steps_may_come_in_another_order() -> None:
    order = ["ada", "bo", "cy"]

    async def flow(ctx: Context) -> dict[str, str]:
        return {who: await ctx.options(name=who).step(str.upper, who) for who in order}

    custody = Custody(flow)
    first = await custody.value()
    order.reverse()
    end = await custody.attempt()
    assert decode(end.value) == first == {"ada": "ADA", "bo": "BO", "cy": "CY"}


async def test_names_that_look_like_places_or_like_each_other_stay_apart() -> None:
    names = ["1", "undo", "a", "a.1.1", "a#r1", "a!1", "a%2E1%2E1", "@a", "=a", ":a", "ü", "\n"]
    names += ["x" * 120 + ending for ending in "ab"]

    async def flow(ctx: Context) -> list[str]:
        await ctx.step(str, "counted")
        return [await ctx.options(name=name).step(str, name) for name in names]

    custody = Custody(flow)
    custody.become(flow, strict=True)
    assert await custody.value() == await custody.value() == names


@pytest.mark.parametrize("key", ["order#1", "order!a", "ada.@example", "order.1"])
async def test_a_key_with_punctuation_replays_like_any_other(key) -> None:
    async def flow(ctx: Context) -> int:
        return await ctx.options(key=key).step(abs, -1)

    async def shorter(ctx: Context) -> None:
        pass

    custody = Custody(flow)
    assert await custody.value() == await custody.value() == 1
    custody.become(shorter, strict=True)
    assert (await custody.attempt()).error_kind == "WorkflowChanged"


async def test_the_error_for_concurrent_steps_recommends_a_name_and_no_key() -> None:
    async def flow(ctx: Context) -> None:
        async with trio.open_nursery() as nursery:
            for number in (1, 2):
                nursery.start_soon(ctx.step, abs, number)

    message = (await Custody(flow).attempt()).error_message
    assert "options(name=" in message
    assert "key=" not in message
