"""The replay that finds a run's undo steps, and what a handler cannot make of a suspension."""

import asyncio
from typing import Any

import anyio
import pytest
import trio

from mesh.agent import Context
from mesh.local.messages import JobEnd
from tests.support.workers.custody import Custody, decode
from tests.unit.mesh.agent.workflow.strict_runs import cancel


async def undone(custody: Custody) -> JobEnd:
    assert (await custody.attempt()).status == "away"
    cancel(custody)
    return await custody.attempt()


@pytest.mark.parametrize("seconds", [0.1, 5])
async def test_undo_steps_after_a_sleep_of_the_event_loop_are_found(autojump_clock, seconds):
    effects: list[str] = []

    async def trip(ctx: Context) -> None:
        for thing in ("flight", "hotel"):
            await ctx.step(anyio.lowlevel.checkpoint)
            ctx.compensate(note, thing)
            await trio.sleep(seconds)
        await ctx.receive("go")

    async def note(thing: str) -> None:
        effects.append(thing)

    assert (await undone(Custody(trip))).status == "compensated"
    assert effects == ["hotel", "flight"]


async def test_undo_steps_after_a_deadline_that_ran_out_are_found(autojump_clock) -> None:
    effects: list[str] = []

    async def trip(ctx: Context) -> None:
        with trio.move_on_after(1):
            await ctx.call("upgrade")
        await ctx.step(note, "book")
        ctx.compensate(note, "unbook")
        await ctx.receive("go")

    async def note(effect: str) -> None:
        effects.append(effect)

    assert (await undone(Custody(trip, upgrade=Custody.OPEN))).status == "compensated"
    assert effects == ["book", "unbook"]


@pytest.mark.parametrize("loop", ["asyncio"], indirect=True)
@pytest.mark.parametrize("how", ["timeout", "wait_for"])
def test_undo_steps_after_a_limit_of_asyncio_that_ran_out_are_found(loop, how) -> None:
    effects: list[str] = []

    async def trip(ctx: Context) -> None:
        try:
            if how == "wait_for":
                await asyncio.wait_for(ctx.receive("upgrade"), 0.02)
            async with asyncio.timeout(0.02):
                await ctx.receive("upgrade")
        except TimeoutError:
            await ctx.step(effects.append, "book")
            ctx.compensate(effects.append, "unbook")
        await ctx.receive("go")

    custody = Custody(trip)
    assert custody.attempt_in_worker(loop).status == "away"
    cancel(custody)
    assert custody.attempt_in_worker(loop).status == "compensated"
    assert effects == ["book", "unbook"]


def test_undo_steps_run_in_a_worker_and_only_once(loop) -> None:
    effects: list[str] = []

    async def trip(ctx: Context) -> None:
        async def book(thing: str) -> None:
            ctx.compensate(effects.append, f"unbook {thing}")
            await ctx.ask(f"Book {thing}?")

        await ctx.gather(book("flight"), book("hotel"))

    custody = Custody(trip)
    assert custody.attempt_in_worker(loop).status == "away"
    assert effects == []
    cancel(custody)
    assert [custody.attempt_in_worker(loop).status for _ in range(2)] == ["compensated"] * 2
    assert effects == ["unbook hotel", "unbook flight"]


def test_a_handler_that_swallows_the_end_of_the_replay_registers_nothing_more(loop) -> None:
    effects: list[str] = []

    async def trip(ctx: Context) -> None:
        ctx.compensate(effects.append, "unbook")
        try:
            await ctx.receive("go")
        finally:
            ctx.compensate(effects.append, "never booked")

    custody = Custody(trip)
    assert custody.attempt_in_worker(loop).status == "away"
    cancel(custody)
    assert custody.attempt_in_worker(loop).status == "compensated"
    assert effects == ["unbook"]


@pytest.mark.parametrize("then", ["returns", "raises", "takes a step"])
def test_a_handler_that_catches_its_suspension_is_suspended_all_the_same(loop, then) -> None:
    effects: list[str] = []

    async def review(ctx: Context) -> Any:
        try:
            return await ctx.ask("Pay?")
        except BaseException:  # noqa: BLE001  # This is the mistake under test.
            if then == "raises":
                raise RuntimeError("no answer") from None
            return "no" if then == "returns" else await ctx.step(effects.append, "reject")

    custody = Custody(review)
    assert custody.attempt_in_worker(loop).status == "away"
    custody.end("1", "yes")
    assert decode(custody.attempt_in_worker(loop).value) == "yes"
    assert effects == []
