"""Runs replay although they share asyncio's semaphores and locks."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from mesh.agent.process.loop import LoopHost
from mesh.integrations.durable import units
from tests.support.workers.custody import decode
from tests.unit.mesh.agent.workflow.strict_runs import awaited, cancel, rounds, strict, value_of

each_gather = pytest.mark.parametrize("has_tasks", [True, False])


@pytest.fixture(scope="module")
def loop():
    host = LoopHost("asyncio")
    threading.Thread(target=host.run, daemon=True).start()
    return host


def occupy(loop, lock, permits):
    """Holds permits until some time after somebody has begun to wait for one."""
    taken = threading.Event()

    async def hold():
        for _ in range(permits):
            await lock.acquire()
        taken.set()
        while "waiters" not in repr(lock):
            await rounds(1)
        await asyncio.sleep(0.2)
        for _ in range(permits):
            lock.release()

    loop.post(lambda: loop.spawn(hold))
    assert taken.wait(10)


def overtaking(outer, inner, has_tasks, meeting):
    """A run in which two steps under `inner` end during one under `outer`."""

    async def body(ctx):
        async def until_overtaken():
            await overtaken.wait()

        async def slow():
            async with outer:
                await ctx.step(until_overtaken)
            seen.append("slow")

        async def fast():
            for name in "ab":
                async with inner:
                    seen.append(await ctx.call("upper", text=name))
            overtaken.set()

        seen, overtaken = [], asyncio.Event()
        for barrier in meeting:
            await barrier.wait()
        meeting.clear()
        await (asyncio.gather if has_tasks else ctx.gather)(slow(), fast())
        return seen

    return strict(body)


@each_gather
@pytest.mark.parametrize("is_crossed", [False, True])
def test_replays_do_not_deadlock(loop, has_tasks, is_crossed):
    def replay(custody):
        for _ in range(3 * is_crossed):  # It may give way whenever the other takes a lock.
            if (end := custody.attempt_in_worker(loop)).status != "away":
                return decode(end.value)
            assert decode(end.value)[0] in custody.ended
        return value_of(custody, loop)

    locks = [asyncio.Lock(), asyncio.Lock()] if is_crossed else [asyncio.Semaphore(2)] * 2
    meeting = []
    runs = [overtaking(*each, has_tasks, meeting) for each in (locks, locks[::-1])]
    first = [value_of(each, loop) for each in runs]
    meeting.append(asyncio.Barrier(2))
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(replay, runs)) == first == [["A", "B", "slow"]] * 2
    assert not any(lock.locked() for lock in locks)


@each_gather
def test_a_replay_keeps_its_order_however_long_others_hold_a_permit(loop, monkeypatch, has_tasks):
    monkeypatch.setattr("mesh.agent.workflow.scheduler.LATE_S", 0.01)
    limit = asyncio.BoundedSemaphore(2)
    custody = overtaking(limit, limit, has_tasks, [])
    first = value_of(custody, loop)
    occupy(loop, limit, 1)
    assert value_of(custody, loop) == first


@pytest.mark.parametrize("has_later_record", [True, False])
def test_undo_steps_behind_a_busy_lock_are_found(loop, monkeypatch, has_later_record):
    for name in ("IN_VAIN_S", "QUIET_S"):
        monkeypatch.setattr(f"mesh.agent.workflow.workflow_run.{name}", 0.01)
    lock, undone = asyncio.Lock(), []

    async def unbook(thing):
        undone.append(thing)

    async def body(ctx):
        booked = await ctx.call("upper", text="hotel")
        async with lock:
            ctx.compensate(unbook, booked)
        if has_later_record:
            await ctx.now()
        await ctx.receive("go")

    custody = strict(body)
    awaited(custody, loop)
    cancel(custody)
    occupy(loop, lock, 1)
    end = custody.attempt_in_worker(loop)
    assert (end.status, end.error_message, undone) == ("compensated", "", ["HOTEL"])


def test_a_framework_run_behind_a_busy_lock_is_not_overtaken(loop):
    lock = asyncio.Lock()

    async def body(ctx):
        async def until_answered():
            await answered.wait()

        async def ask():
            async with lock:
                with units.run("run"):
                    await units.kept("unit", "", lambda: rounds(0))
            answered.set()

        async def look():
            await ctx.step(until_answered)
            return answered.is_set()

        answered = asyncio.Event()
        return (await ctx.gather(ask(), look()))[1]

    custody = strict(body)
    assert value_of(custody, loop)
    occupy(loop, lock, 1)
    assert value_of(custody, loop)
