"""The plain skills of runs. Those that a workflow may call take `raced`, which checkers read."""

from contextlib import suppress
from typing import Any

from mesh.agent import Context
from mesh.local.errors import TaskFailed
from simulations.handlers.attempt import ATTEMPT
from simulations.workloads.programs import BROKEN, NEST, RELAY, Call, Stumble, calls_of


async def leaf(index: int, raced: int = 0) -> Any:
    """Ends well, mostly, and with another value each time."""
    attempt = ATTEMPT.get()
    await attempt.work(attempt.rng.choice((2, 50, 50, 400, 400, 2_000, 7_000)))
    await attempt.stumble(Stumble(0.1))
    return {"index": index, "nonce": attempt.rng.getrandbits(48)}


async def broken(index: int, raced: int = 0) -> Any:
    """Never works."""
    attempt = ATTEMPT.get()
    await attempt.work(attempt.rng.randint(1, 100))
    attempt.fail()


async def crew(ctx: Context, index: int, depth: int, raced: int = 0) -> Any:
    """Calls several at once, in any order, and may return without awaiting them."""
    attempt = ATTEMPT.get()
    rng, wanted = attempt.rng, calls_of(index, depth)
    calls = rng.sample(wanted, len(wanted))
    if len(calls) > 1 and rng.random() < 0.15:
        calls = calls[1:]
    await attempt.work(rng.randint(1, 100))
    await attempt.stumble(Stumble(0.1, "hangs" if rng.random() < 0.2 else "raises"))
    is_awaited = rng.random() >= 0.1

    async def single(call: Call, after_ms: int) -> None:
        await attempt.work(after_ms)
        options = ctx.options(key=call.key) if call.key else ctx.options(fresh=call.is_fresh)
        child = await options.submit(call.skill, **call.input)
        if not is_awaited:
            attempt.cover("a child is not awaited")
            return
        with suppress(TaskFailed):
            await child

    await ctx.gather(*(single(call, rng.randint(1, 400)) for call in calls))
    await attempt.stumble(Stumble(0.1))
    return {"index": index, "calls": len(calls)}


async def relay(ctx: Context, index: int, levels: int) -> Any:
    """Calls the next one, down to the one that never works, and lets its error through."""
    await ATTEMPT.get().work(5)
    if levels:
        return await ctx.call(RELAY, index=index, levels=levels - 1)
    return await ctx.call(BROKEN, index=index)


async def nest(ctx: Context, index: int, depth: int) -> Any:
    """Calls itself, as many levels deep as it is told, and counts them."""
    attempt = ATTEMPT.get()
    await attempt.work(4)
    if not depth:
        return {"index": index, "levels": 0}
    below = await ctx.call(NEST, index=index, depth=depth - 1)
    await attempt.work(4)
    return {"index": below["index"], "levels": below["levels"] + 1}
