"""A run waits for a provider whose passing error has escaped its handler."""

import asyncio
from contextlib import contextmanager, suppress
from itertools import pairwise

import pytest

from mesh.agent import Context, NoRetry, StepFailed, current_context
from mesh.agent.failures.outages import mark, outage_at
from mesh.local.options import Backoff
from mesh.models import ModelFailed
from tests.support.local_mesh.agents import diary
from tests.support.local_mesh.workflow_rig import (
    REPAIRED,
    do,
    do_if_repaired,
    effects,
    ended,
    local_mesh,
    repair,
    restart_all,
    result,
)
from tests.support.tasks.earlier_runs import runs_begin_in

WAITING = "the provider acme (large), which is unavailable"


async def ask(prompt: str = "asked", pause: int = 0) -> str:
    if REPAIRED not in diary:
        mark(error := ModelFailed("answered 503"), outage_at("acme", "large", pause))
        raise error
    return do(prompt)


async def order(ctx: Context, pause: int = 0) -> str:
    await ctx.options(repeatable=False).step(do, "charge")
    ctx.compensate(do, "refund")
    return await ctx.step(ask, pause=pause)


def until_waiting(mesh, task):
    mesh.run_until(lambda: WAITING in (mesh.client.why(task)["waits_for"] or ""))


def pauses(told):
    return sum(WAITING in (each["message"] or "") for each in told["history"])


@contextmanager
def waiting(agent, skill="order", peers=1, **options):
    with local_mesh(agent, peers) as mesh:
        mesh.run(5)
        run = mesh.client.options(**options).submit(skill)
        until_waiting(mesh, run.id)
        yield mesh, run


@pytest.mark.parametrize(("peers", "fault"), [(1, ""), (1, "restart"), (3, "restart"), (3, "loss")])
def test_only_the_request_is_repeated_and_nothing_is_undone(agent, peers, fault):
    agent.workflow(strict=True)(order)
    with waiting(agent, peers=peers) as (mesh, run):
        if fault == "restart":
            restart_all(mesh)
        elif fault:
            mesh.kill(mesh.client.task(run.id)["custodian"])
        mesh.run(40)
        until_waiting(mesh, run.id)
        repair()
        assert result(mesh, run) == "asked"
    assert effects() == ["charge", "asked"]


@pytest.mark.parametrize(("options", "seconds"), [({}, 600), ({"provider_wait": 60}, 60)])
def test_a_run_stops_waiting_for_its_provider_in_time_although_its_peer_restarts(
    agent, options, seconds
):
    agent.workflow(**options)(order)
    with waiting(agent) as (mesh, run):
        began = mesh.now
        mesh.run(seconds / 2)
        restart_all(mesh)
        told = ended(mesh, run)
        assert seconds - 10 < mesh.now - began < seconds + 20
    assert told["state"] == "dead"
    assert "acme (large) was still unavailable" in told["error"]["message"]
    assert effects() == ["charge", "refund"]


def test_each_outage_and_each_redrive_gets_the_whole_time(agent):
    @agent.workflow(provider_wait=60, strict=True)
    async def twice(ctx: Context) -> str:
        await ctx.step(ask, "first")
        await ctx.step(lambda: diary.remove(REPAIRED))
        return await ctx.step(ask, "second")

    with waiting(agent, "twice") as (mesh, run):
        mesh.run(50)
        repair()
        mesh.run_until(effects)
        began = mesh.now
        assert ended(mesh, run)["state"] == "dead"
        assert mesh.now - began > 55
        mesh.client.redrive(run.id)
        until_waiting(mesh, run.id)
        repair()
        assert result(mesh, run) == "second"
    assert effects() == ["first", "second"]


@pytest.mark.parametrize(
    ("declared", "called", "count"),
    [
        ({"retries": 0}, {}, 0),
        ({"retries": 2}, {}, 2),
        ({}, {"retries": 0}, 0),
        ({"provider_wait": 600}, {"retries": 1}, 1),
        ({"provider_wait": 0}, {}, 0),
        ({"backoff": Backoff(errors=(KeyError,))}, {}, 0),
    ],
)
def test_explicit_retry_settings_come_first(agent, declared, called, count):
    agent.workflow(**declared)(order)
    with local_mesh(agent) as mesh:
        assert pauses(ended(mesh, mesh.client.options(**called).submit("order"))) == count


@pytest.mark.parametrize("end", ["expired", "cancelled"])
def test_a_deadline_or_a_cancel_ends_the_wait_and_undoes_the_work(agent, end):
    agent.workflow(strict=True)(order)
    with waiting(agent, deadline=30) as (mesh, run):
        if end == "cancelled":
            run.cancel()
        assert ended(mesh, run)["state"] == end
        assert mesh.now < 50
    assert effects() == ["charge", "refund"]


def test_the_providers_own_delay_is_obeyed_unless_it_is_too_long(agent):
    agent.workflow(provider_wait=100)(order)
    with local_mesh(agent) as mesh:
        assert not pauses(ended(mesh, mesh.client.submit("order", pause=101)))
        history = ended(mesh, mesh.client.submit("order", pause=40))["history"]
    gaps = [after["started"] - before["started"] for before, after in pairwise(history[:3])]
    assert all(40 < gap < 45 for gap in gaps)


async def with_own_retries(ctx: Context) -> None:
    await ctx.options(retries=1).step(ask)


async def unrepeatable(ctx: Context) -> None:
    await ctx.options(repeatable=False).step(ask)


async def giving_up(ctx: Context) -> None:
    try:
        await ctx.step(ask)
    except StepFailed as error:
        raise NoRetry("no answer") from error


async def beside_another_failure(ctx: Context) -> None:
    await ctx.gather(ctx.step(ask), ctx.step(do_if_repaired, "pay"))


async def undoing_by_hand(ctx: Context) -> None:
    try:
        await ctx.step(ask)
    except StepFailed:
        await ctx.step(do, "refund")
        raise


@pytest.mark.parametrize(
    "handler", [with_own_retries, unrepeatable, giving_up, beside_another_failure, undoing_by_hand]
)
def test_a_run_fails_instead_of_waiting_where_a_repeat_is_unwanted_or_unsafe(agent, handler):
    agent.workflow(name="flow")(handler)
    with local_mesh(agent) as mesh:
        told = ended(mesh, mesh.client.submit("flow"))
    assert (told["state"] in ("failed", "dead"), pauses(told)) == (True, 0)
    assert ("could not wait" in str(told["warnings"])) == (handler is undoing_by_hand)


def test_a_failure_that_the_handler_has_caught_stays(agent):
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> str:
        with suppress(StepFailed):
            return await ctx.step(ask, "first choice")
        return await ctx.step(ask, "fallback")

    with waiting(agent, "flow") as (mesh, run):
        repair()
        assert result(mesh, run) == "fallback"


async def in_task_group(*calls):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each) for each in calls]
    return [each.result() for each in tasks]


def failing_fast(*calls):
    return current_context().gather(*calls, fail_fast=True)


@pytest.mark.parametrize("gather", [asyncio.gather, in_task_group, failing_fast])
def test_work_beside_the_requests_goes_on_and_is_not_undone(agent, gather):
    @agent.workflow
    async def book(ctx: Context) -> str:
        await ctx.step(do, "book")
        ctx.compensate(do, "unbook")
        await ctx.sleep(30)
        return "booked"

    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> list[str]:
        return await gather(ctx.call("book"), *(ctx.step(ask, each) for each in "abcde"))

    with waiting(agent, "flow") as (mesh, run):
        repair()
        assert result(mesh, run) == ["booked", *"abcde"]
        assert mesh.now < 45
    assert sorted(effects()) == sorted(["book", *"abcde"])


def test_a_child_that_was_stopped_meanwhile_is_resumed(agent):
    @agent.workflow
    async def book(ctx: Context) -> None:
        await ctx.step(do, "book")
        await ctx.sleep(30)

    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> None:
        try:
            await failing_fast(ctx.call("book"), ctx.step(ask))
        finally:
            await ctx.sleep(1)

    with waiting(agent, "flow") as (mesh, run):
        repair()
        restart_all(mesh)
        result(mesh, run)
    assert effects() == ["book", "asked"]


def test_a_turn_keeps_its_key_and_changes_the_memory_once(agent):
    @agent.actor("chat", key="user").handler(strict=True)
    async def say(ctx: Context, user: str, text: str) -> list[str]:
        await ctx.memory.set("said", said := [*await ctx.memory.get("said", []), text])
        await ctx.step(ask, text)
        return said

    with local_mesh(agent) as mesh:
        first, second = (mesh.client.submit("say", user="u", text=each) for each in "ab")
        mesh.run(20)
        until_waiting(mesh, first.id)
        repair()
        assert (result(mesh, first), result(mesh, second)) == (["a"], ["a", "b"])
    assert effects() == ["a", "b"]


def test_an_exclusive_run_keeps_its_key(agent):
    agent.workflow(strict=True)(order)
    with waiting(agent, exclusive="account") as (mesh, _):
        other = mesh.client.options(exclusive="account").submit("order")
        mesh.run(100)
        repair()
        result(mesh, other)
    assert effects() == ["charge", "asked"] * 2


def test_a_reaction_waits(agent):
    @agent.on("orders/")
    async def react(ctx: Context) -> None:
        await ctx.step(do, "charge")
        await ctx.step(ask)

    with local_mesh(agent) as mesh:
        mesh.client.board.put("orders/1", 1)
        mesh.run(60)
        repair()
        mesh.run_until(lambda: effects() == ["charge", "asked"])


def test_a_caller_says_which_provider_its_child_waits_for(agent):
    agent.workflow(order)

    @agent.workflow
    async def flow(ctx: Context) -> str:
        return await ctx.call("order")

    with waiting(agent, "flow") as (mesh, run):
        repair()
        assert result(mesh, run) == "asked"


def test_an_earlier_run_does_not_wait(agent):
    agent.workflow(order)
    with runs_begin_in(9), local_mesh(agent) as mesh:
        told = ended(mesh, mesh.client.submit("order"))
    assert (told["state"], pauses(told)) == ("dead", 0)
