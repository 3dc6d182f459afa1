"""Under `explore`, blocking code and background tasks behave as they do on real peers."""

import asyncio
import gc
import threading
import time
import warnings
from contextlib import nullcontext
from contextvars import ContextVar
from pathlib import Path

import pytest

from mesh import Agent, Context, StepFailed
from mesh.testing import LocalMesh, explore


@pytest.fixture(autouse=True)
def _own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_a_sleep_counts_towards_the_timeouts_around_it() -> None:
    agent = Agent("slow")

    def wait(seconds: float, fails: bool) -> str:
        time.sleep(seconds)
        if fails:
            raise ValueError("late")
        return "in time"

    @agent.workflow
    async def stepped(ctx: Context, seconds: float, fails: bool = False) -> str:
        try:
            return await ctx.options(timeout=2, retries=0).step(wait, seconds, fails)
        except StepFailed as failure:
            return failure.kind

    @agent.skill
    async def threaded() -> str:
        try:
            await asyncio.wait_for(asyncio.to_thread(time.sleep, 2), 1)
        except TimeoutError:
            return "Timeout"
        return "in time"

    @explore(agents=agent, runs=1, seed=1)
    def check(mesh: LocalMesh) -> None:
        assert mesh.client.call("threaded") == "Timeout"
        assert mesh.client.call("stepped", seconds=1) == "in time"
        assert mesh.client.call("stepped", seconds=1, fails=True) == "ValueError"
        assert mesh.client.call("stepped", seconds=3) == "Timeout"
        assert mesh.client.call("stepped", seconds=3, fails=True) == "Timeout"

    check()


def test_a_cancelled_plain_handler_sleeps_on_until_it_is_killed() -> None:
    agent = Agent("poller")
    rounds = []
    lock = threading.Lock()

    @agent.skill
    def poll(ctx: Context) -> None:
        with lock:
            for number in range(100):
                time.sleep(1)
                rounds.append(number)

    @explore(agents=agent, runs=1, seed=1)
    def check(mesh: LocalMesh) -> None:
        handle = mesh.client.submit("poll")
        mesh.run(1.5)
        handle.cancel()
        mesh.run(10)
        assert rounds == [0, 1, 2]
        assert not lock.locked()

    check()


@pytest.mark.parametrize("is_handled", [False, True])
def test_an_assertion_in_a_task_fails_the_run_unless_it_is_handled(is_handled: bool) -> None:
    agent = Agent("checker")

    async def verify() -> None:
        raise AssertionError("out of balance")

    @agent.skill
    async def audit() -> None:
        task = asyncio.create_task(verify())
        await asyncio.sleep(1)
        if is_handled:
            await asyncio.gather(task, return_exceptions=True)

    @explore(agents=agent, runs=1, seed=1)
    def check(mesh: LocalMesh) -> None:
        mesh.client.call("audit")

    if is_handled:
        check()
    else:
        with pytest.raises(AssertionError, match=r"an assertion failed in `audit`.*out of balance"):
            check()


def test_plain_handlers_without_a_context_overlap_while_they_sleep() -> None:
    agent = Agent("counter")
    seen = []

    @agent.skill
    def count() -> None:
        seen.append("read")
        time.sleep(1)
        seen.append("write")

    @explore(agents=agent, runs=1, seed=1)
    def check(mesh: LocalMesh) -> None:
        for handle in [mesh.client.submit("count") for _ in range(2)]:
            handle.result()
        assert seen == ["read", "read", "write", "write"]

    check()


def test_dates_as_text_follow_the_virtual_clock() -> None:
    @explore(agents=Agent("idle"), runs=1, seed=1, start="1999-06-15T12:00")
    def check(mesh: LocalMesh) -> None:
        assert time.ctime()[-4:] == time.asctime()[-4:] == "1999"

    check()


def test_a_cancel_that_a_split_refuses_is_no_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    agent = Agent("slow")
    begun = []

    @agent.skill
    async def slow() -> None:
        begun.append(True)
        await asyncio.sleep(100)

    @explore(agents=agent)
    def check(mesh: LocalMesh) -> None:
        handle = mesh.client.submit("slow")
        mesh.run_until(lambda: begun)
        handle.cancel()

    monkeypatch.setenv("MESH_REPLAY", "check:2156553232,split/slow/handler//1")
    check()


@pytest.mark.parametrize("is_locked", [False, True])
def test_plain_steps_overlap_while_they_sleep_unless_they_hold_a_lock(is_locked: bool) -> None:
    agent, lock = Agent("counter"), threading.Lock()
    seen = []

    def add() -> None:
        with lock if is_locked else nullcontext():
            seen.append("read")
            time.sleep(1)
            seen.append("write")

    @agent.workflow
    async def count(ctx: Context) -> None:
        await ctx.step(add)

    @explore(agents=agent, runs=1, seed=1)
    def check(mesh: LocalMesh) -> None:
        handles = [mesh.client.submit("count") for _ in range(2)]
        mesh.run(0.5)
        assert not lock.locked()
        assert [each.state for each in handles] == ["accepted"] * 2
        for handle in handles:
            handle.result()
        assert seen == (["read", "write"] * 2 if is_locked else ["read", "read", "write", "write"])

    check()


def test_a_plain_step_outlives_its_timeout_but_not_its_peer() -> None:
    agent = Agent("slow")
    seen = []

    def pay() -> None:
        seen.append("begun")
        time.sleep(10)
        seen.append("paid")

    @agent.workflow
    async def order(ctx: Context) -> str:
        with pytest.raises(StepFailed, match="earlier try is still running"):
            await ctx.options(timeout=1, retries=1).step(pay)
        return ctx.peer

    @explore(agents=agent, runs=1, seed=1)
    def check(mesh: LocalMesh) -> None:
        mesh.client.call("order")
        assert seen == ["begun"]
        mesh.run(10)
        mesh.kill(mesh.client.call("order"))
        mesh.run(10)

    before = set(threading.enumerate())  # Real workers in other tests leave idle ones.
    check()
    assert seen == ["begun", "paid", "begun"]
    assert not [each for each in set(threading.enumerate()) - before if each.name == "step"]


def test_handlers_see_the_context_variables_from_before_the_test_only() -> None:
    agent, tenant = Agent("reader"), ContextVar("tenant")

    @agent.skill
    async def read() -> str:
        return tenant.get()

    @explore(agents=agent, runs=1, seed=1, peers=1)
    def check(mesh: LocalMesh) -> None:
        tenant.set("the test's")
        assert mesh.client.call("read") == "the test's"

    tenant.set("a fixture's")
    with pytest.raises(AssertionError, match=r"(?s)a fixture's.*`tenant`, which handlers do not"):
        check()
    assert tenant.get() == "a fixture's"


def test_a_dead_handler_that_waits_while_it_is_unwound_leaves_no_coroutine() -> None:
    agent = Agent("tidy")

    @agent.skill
    def work(ctx: Context) -> None:
        try:
            time.sleep(1)
        finally:
            time.sleep(1)

    @explore(agents=agent, runs=1, seed=1, peers=1)
    def check(mesh: LocalMesh) -> None:
        mesh.client.submit("work")
        mesh.run(0.5)
        mesh.kill("peer-1")

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        check()
        gc.collect()
    assert not [each for each in caught if "never awaited" in str(each.message)]
