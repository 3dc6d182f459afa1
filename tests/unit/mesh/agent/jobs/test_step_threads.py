"""Plain functions that are steps wait for a thread without using up their time or starting late."""

import threading
from collections.abc import Callable, Iterator

import anyio
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from mesh.agent import Context, StepFailed
from mesh.agent.jobs import step_threads
from tests.support.workers.custody import Custody, decode

PATIENCE_S = 10


class Gate:
    """Holds up the functions that pass it until the test opens it."""

    def __init__(self) -> None:
        self.entered: list[object] = []
        self.opened = threading.Event()

    def enter(self, name: object) -> object:
        self.entered.append(name)
        assert self.opened.wait(PATIENCE_S), "nobody opened the gate"
        return name


@pytest.fixture
def gate() -> Iterator[Gate]:
    gate = Gate()
    yield gate
    gate.opened.set()


@pytest.fixture
def two_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(step_threads, "ACTIVE_LIMIT", 2)


async def until(holds: Callable[[], object]) -> None:
    """Wait in real time, without letting the virtual clock go on."""

    def poll() -> None:
        for _ in range(PATIENCE_S * 1000):
            if holds():
                return
            threading.Event().wait(0.001)
        raise AssertionError("it did not happen")

    await anyio.to_thread.run_sync(poll)


async def test_the_timeout_of_a_step_starts_when_it_gets_a_thread(
    two_threads, gate, mock_clock
) -> None:
    sent: list[int] = []

    async def flow(ctx: Context) -> None:
        slow = [ctx.step(gate.enter, number) for number in range(2)]
        timed = ctx.options(timeout=3, retries=0)
        await ctx.gather(*slow, *(timed.step(sent.append, number) for number in range(5)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(Custody(flow).value)
        await until(lambda: len(gate.entered) == 2)
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(100)
        await trio.testing.wait_all_tasks_blocked()
        assert sent == []
        gate.opened.set()
    assert sorted(sent) == list(range(5))


async def test_steps_that_wait_for_a_thread_never_start_after_a_cancel(two_threads, gate) -> None:
    async def flow(ctx: Context) -> None:
        await ctx.gather(*(ctx.step(gate.enter, number) for number in range(10)))

    async def other(ctx: Context) -> None:
        await ctx.gather(*(ctx.step(abs, number) for number in range(10)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(Custody(flow).attempt)
        await until(lambda: len(gate.entered) == 2)
        nursery.cancel_scope.cancel()
    gate.opened.set()
    await Custody(other).value()
    assert sorted(gate.entered) == [0, 1]


async def test_a_step_that_is_cancelled_just_after_it_was_woken_gets_no_turn(two_threads) -> None:
    threads, turns = step_threads.step_threads(), []

    async def wait() -> None:
        turns.append(await threads.turn("late"))

    first, _ = await threads.turn("first"), await threads.turn("second")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await wait_all_tasks_blocked()
        threads.give_back(first)
        nursery.cancel_scope.cancel()
    assert turns == []


def test_steps_that_wait_for_a_thread_never_start_after_losing_a_race(
    two_threads, gate, loop
) -> None:
    async def flow(ctx: Context) -> None:
        async def both_run() -> None:
            await until(lambda: len(gate.entered) == 2)

        steps = ctx.gather(*(ctx.step(gate.enter, number) for number in range(10)))
        await ctx.first(steps, ctx.step(both_run))
        gate.opened.set()
        await ctx.gather(*(ctx.step(abs, number) for number in range(10)))

    assert Custody(flow).attempt_in_worker(loop).status == "ok"
    assert sorted(gate.entered) == [0, 1]


def test_a_retry_does_not_run_beside_the_try_that_timed_out(gate, loop) -> None:
    async def flow(ctx: Context) -> str:
        try:
            await ctx.options(timeout=0.02, retries=2, backoff=0.001).step(gate.enter, "send")
        except StepFailed as error:
            return error.kind
        return "sent"

    assert decode(Custody(flow).attempt_in_worker(loop).value) == "Timeout"
    trio.run(until, lambda: gate.entered)  # Its thread may begin after its time is up.
    assert gate.entered == ["send"]


async def test_the_next_attempt_does_not_run_a_step_beside_that_of_the_last(gate) -> None:
    async def flow(ctx: Context) -> None:
        await ctx.step(gate.enter, "send")

    custody = Custody(flow)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(custody.attempt)
        await until(lambda: gate.entered)
        nursery.cancel_scope.cancel()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(custody.value)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert gate.entered == ["send"]
        gate.opened.set()
    assert gate.entered == ["send", "send"]


def test_hung_steps_that_timed_out_do_not_block_the_worker(gate, loop) -> None:
    count = step_threads.ACTIVE_LIMIT + 5

    async def flow(ctx: Context) -> int:
        once = ctx.options(timeout=0.02, retries=0)
        await ctx.gather(*(once.step(gate.enter, n) for n in range(count)), allow_partial=True)
        return await ctx.step(abs, -7)

    custody = Custody(flow)
    custody.page = 1000
    assert decode(custody.attempt_in_worker(loop).value) == 7


def test_hung_steps_without_a_timeout_do_not_block_the_worker(
    two_threads, gate, loop, monkeypatch
) -> None:
    monkeypatch.setattr(step_threads, "LONG_S", 0.02)
    monkeypatch.setattr(step_threads, "LOOK_S", 0.01)

    async def flow(ctx: Context) -> list[object]:
        hung = [ctx.step(gate.enter, number) for number in range(5)]
        return list(await ctx.gather(*hung, ctx.step(lambda: gate.opened.set())))

    assert decode(Custody(flow).attempt_in_worker(loop).value) == [0, 1, 2, 3, 4, None]


async def test_no_more_threads_are_started_than_the_limit(gate, monkeypatch) -> None:
    monkeypatch.setattr(step_threads, "THREADS_LIMIT", 3)

    async def flow(ctx: Context) -> None:
        await ctx.gather(*(ctx.step(gate.enter, number) for number in range(6)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(Custody(flow).value)
        await until(lambda: len(gate.entered) == 3)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert len(gate.entered) == 3
        gate.opened.set()
    assert sorted(gate.entered) == list(range(6))
