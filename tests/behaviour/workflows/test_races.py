"""`ctx.first` and fail-fast `gather` and `map` have one winner in all replays; losers stop."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from mesh.agent import Agent, Context, NoRetry, Refused, StepFailed, TaskFailed
from tests.support.local_mesh.workflow_rig import (
    DAY_S,
    answer,
    children,
    do,
    do_if_repaired,
    do_slowly,
    effects,
    ended,
    local_mesh,
    restart_all,
    result,
    until_suspended,
)


@pytest.fixture(autouse=True)
def _offers(agent: Agent) -> None:
    @agent.skill(slots=8)
    async def offer(ctx: Context, name: str, seconds: float) -> str:
        await ctx.sleep(seconds)
        if name.startswith("bad"):
            raise NoRetry(name)
        return do(name)


def offers(**seconds: float) -> list[dict[str, Any]]:
    return [{"name": name, "seconds": each} for name, each in seconds.items()]


@pytest.mark.parametrize("is_together", [False, True])
@pytest.mark.parametrize("order", [["approve", "reject"], ["reject", "approve"]])
def test_the_first_message_wins_in_every_replay(agent, order, is_together) -> None:
    seen: set[tuple[int, str]] = set()

    @agent.workflow(strict=True)
    async def review(ctx: Context) -> str:
        seen.add(await ctx.first(ctx.receive("approve"), ctx.receive("reject")))
        await ctx.receive("go")
        return await ctx.receive(order[1], timeout=0)

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(review)
        until_suspended(mesh, run)
        for name in (*order, "go"):
            mesh.client.send(run.id, name, name)
            if not is_together:
                restart_all(mesh)
        assert result(mesh, run) == order[1]
        assert seen == {(int(order[0] == "reject"), order[0])}


def test_a_losing_receive_gives_its_message_back_in_front_of_later_ones(agent) -> None:
    @agent.workflow(strict=True)
    async def inbox(ctx: Context) -> list[Any]:
        await ctx.receive("go")
        won = await ctx.first(ctx.receive("a"), ctx.receive("b"))
        await ctx.sleep(60)
        return [won, [await ctx.receive("b", timeout=0) for _ in range(3)]]

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(inbox)
        for name, value in [("a", 0), ("b", 1), ("b", 2), ("b", 3), ("go", None)]:
            mesh.client.send(run.id, name, value)
        mesh.run(1)
        restart_all(mesh)
        assert result(mesh, run) == [[0, 0], [1, 2, 3]]


@pytest.mark.parametrize("names", ["ab", "aa", "aab"])
def test_a_loop_of_races_receives_every_message_once_and_in_order(agent, names) -> None:
    sent = [(names[number % len(names)], number) for number in range(12)]

    @agent.workflow(strict=True)
    async def inbox(ctx: Context) -> list[tuple[str, int]]:
        await ctx.receive("go")
        got = []
        while True:
            index, value = await ctx.first(*map(ctx.receive, names), ctx.sleep(60))
            if index == len(names):
                return got
            got.append((names[index], value))

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(inbox)
        for name, value in [*sent, ("go", None)]:
            mesh.client.send(run.id, name, value)
        got = [tuple(each) for each in result(mesh, run)]
        assert sorted(got, key=lambda each: each[0]) == sorted(sent)


def test_a_loser_that_had_not_reached_its_receive_takes_no_message(agent) -> None:
    @agent.workflow(strict=True)
    async def inbox(ctx: Context) -> list[Any]:
        async def with_step() -> None:
            await ctx.step(do_slowly, "prepare")
            await ctx.receive("b")

        await ctx.first(with_step(), ctx.receive("a"))
        return [await ctx.receive("b", timeout=20)]

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(inbox)
        mesh.client.send(run.id, "b", "kept")
        mesh.client.send(run.id, "a")
        assert result(mesh, run) == ["kept"]


def test_a_losing_question_is_closed_and_takes_no_answer(agent) -> None:
    @agent.workflow(strict=True)
    async def review(ctx: Context) -> list[Any]:
        return [await ctx.first(ctx.ask("Pay?"), ctx.sleep(DAY_S)), await ctx.receive("go")]

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(review)
        mesh.run_until(mesh.questions)
        (question,) = mesh.questions()
        mesh.run(DAY_S + 5)
        restart_all(mesh)
        assert mesh.questions() == []
        with pytest.raises(Refused):
            mesh.client.answer(question["id"], "yes")
        mesh.client.send(run.id, "go")
        assert result(mesh, run) == [[1, None], None]


@pytest.mark.parametrize("kind", ["workflow", "skill"])
@pytest.mark.parametrize("seconds", [1, 30], ids=["in memory", "suspended"])
def test_losing_children_are_cancelled(agent, kind, seconds) -> None:
    @getattr(agent, kind)
    async def shop(ctx: Context) -> Any:
        each = offers(slow=seconds + 20, quick=seconds)
        won = await ctx.first(*(ctx.call("offer", **one) for one in each))
        await ctx.sleep(60)
        return won

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(shop)
        assert result(mesh, run) == [1, "quick"]
        assert (effects(), children(mesh, run)) == (["quick"], ["cancelled", "done"])


def test_the_losing_question_of_a_plain_skill_is_closed_when_its_task_ends(agent) -> None:
    @agent.skill
    async def review(ctx: Context) -> None:
        await ctx.first(ctx.ask("Pay?"), ctx.sleep(2))
        await ctx.sleep(10)

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(review)
        mesh.run_until(mesh.questions)
        result(mesh, run)
        assert mesh.questions() == []


@pytest.mark.parametrize("kind", ["workflow", "skill"])
def test_a_submitted_child_outlives_a_race_that_its_handle_loses(agent, kind) -> None:
    @getattr(agent, kind)
    async def shop(ctx: Context) -> list[Any]:
        handle = await ctx.submit("offer", name="slow", seconds=50)
        return [(await ctx.first(handle.result(), ctx.sleep(20)))[0] for _ in range(3)]

    with local_mesh(agent) as mesh:
        assert mesh.client.call(shop) == [1, 1, 0]
        assert effects() == ["slow"]


def test_a_losing_call_leaves_a_keyed_child_to_its_other_caller(agent) -> None:
    @agent.workflow(strict=True)
    async def shop(ctx: Context, patience: int) -> int:
        call = ctx.options(key="shared").call("offer", name="slow", seconds=30)
        return (await ctx.first(call, ctx.sleep(patience)))[0]

    with local_mesh(agent) as mesh:
        runs = [mesh.client.submit(shop, patience=patience) for patience in (2, 100)]
        assert [run.result() for run in runs] == [1, 0]
        assert effects() == ["slow"]


def test_a_loser_takes_no_further_step_in_the_first_run_or_in_a_replay(agent) -> None:
    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> int:
        async def loser() -> None:
            try:
                await ctx.step(do_slowly, "begun")
            finally:
                await ctx.step(do, "after losing")

        index, _ = await ctx.first(loser(), ctx.sleep(1))
        await ctx.sleep(60)
        return index

    with local_mesh(agent) as mesh:
        assert mesh.client.call(shop) == 1
        assert effects() == ["begun"]


def test_a_step_that_loses_while_it_waits_for_a_retry_is_not_tried_again(agent) -> None:
    def flaky() -> None:
        raise ConnectionError(do("try"))

    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> int:
        index, _ = await ctx.first(ctx.options(backoff=60).step(flaky), ctx.sleep(30))
        await ctx.sleep(200)
        return index

    with local_mesh(agent) as mesh:
        assert mesh.client.call(shop) == 1
        assert effects() == ["try"]


def test_an_inner_race_that_loses_is_cancelled_as_a_whole(agent) -> None:
    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> Any:
        inner = ctx.first(ctx.ask("One?"), ctx.map("offer", offers(a=50, b=50)))
        won = await ctx.first(inner, ctx.ask("Two?"))
        await ctx.sleep(100)
        return won

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(shop)
        mesh.run(20)
        answer(mesh, "Two?", "yes")
        mesh.run(2)
        assert (mesh.questions(), children(mesh, run)) == ([], ["cancelled"] * 2)
        assert result(mesh, run) == [1, "yes"]


def test_a_branch_that_ends_without_a_step_wins_before_the_others_start(agent) -> None:
    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> Any:
        async def cached() -> str:
            return "cached"

        won = await ctx.first(ctx.step(do, "fetch"), cached(), ctx.ask("Go?"))
        await ctx.sleep(60)
        return won

    with local_mesh(agent) as mesh:
        assert mesh.client.call(shop) == [1, "cached"]
        assert effects() == []


def test_a_branch_that_only_submits_wins_or_loses_alike_in_a_replay(agent) -> None:
    seen: list[int] = []

    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> None:
        index, _ = await ctx.first(ctx.now(), ctx.submit("offer", name="a", seconds=1))
        seen.append(index)
        await ctx.sleep(60)

    with local_mesh(agent) as mesh:
        mesh.client.call(shop)
        assert seen == seen[:1] * 2


def test_a_failure_that_comes_first_wins_the_race(agent) -> None:
    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> str:
        try:
            await ctx.first(*(ctx.call("offer", **one) for one in offers(good=5, bad=1)))
        except TaskFailed as error:
            await ctx.sleep(60)
            return error.kind
        return "no error"

    with local_mesh(agent) as mesh:
        assert (mesh.client.call(shop), effects()) == ("NoRetry", [])


@pytest.mark.parametrize("kind", ["workflow", "skill"])
@pytest.mark.parametrize("how", ["gather", "map"])
@pytest.mark.parametrize("seconds", [2, 30], ids=["in memory", "suspended"])
def test_fail_fast_raises_the_earliest_error_and_cancels_the_rest(agent, kind, how, seconds):
    each = offers(bad_late=seconds + 5, quick=1, slow=seconds + 20, bad_early=seconds)

    @getattr(agent, kind)
    async def shop(ctx: Context) -> str:
        try:
            if how == "map":
                await ctx.map("offer", each, fail_fast=True)
            else:
                await ctx.gather(*(ctx.call("offer", **one) for one in each), fail_fast=True)
        except TaskFailed as error:
            await ctx.sleep(60)
            return str(error)
        return "no error"

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(shop)
        assert "bad_early" in result(mesh, run)
        assert effects() == ["quick"]
        assert children(mesh, run) == ["cancelled", "cancelled", "done", "failed"]


@pytest.mark.parametrize("kind", ["workflow", "skill"])
@pytest.mark.parametrize("seconds", [{}, {"a": 30, "b": 1, "c": 15}], ids=["none", "three"])
def test_fail_fast_returns_all_values_in_order_where_nothing_fails(agent, kind, seconds) -> None:
    @getattr(agent, kind)
    async def shop(ctx: Context) -> list[Any]:
        calls = (ctx.call("offer", **one) for one in offers(**seconds))
        gathered = await ctx.gather(*calls, fail_fast=True)
        return [list(gathered), await ctx.map("offer", offers(**seconds), fail_fast=True)]

    with local_mesh(agent) as mesh:
        assert mesh.client.call(shop) == [list(seconds)] * 2


def test_a_plain_function_can_map_fail_fast(agent) -> None:
    @agent.skill
    def shop(ctx: Context) -> None:
        with contextlib.suppress(TaskFailed):
            ctx.map_sync("offer", offers(slow=20, bad=1), fail_fast=True)
        ctx.sleep_sync(30)

    with local_mesh(agent) as mesh:
        mesh.client.call(shop)
        assert effects() == []


def test_without_fail_fast_all_branches_finish_and_the_first_error_in_order_is_raised(agent):
    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> None:
        await ctx.map("offer", offers(bad_late=5, bad_early=1, slow=20))

    with local_mesh(agent) as mesh:
        assert "bad_late" in ended(mesh, mesh.client.submit(shop))["error"]["message"]
        assert effects() == ["slow"]


def test_fail_fast_closes_the_questions_beside_a_failed_step(agent) -> None:
    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> None:
        async def later() -> None:
            await ctx.sleep(30)
            await ctx.step(do_if_repaired, "check")

        with contextlib.suppress(StepFailed):
            await ctx.gather(ctx.ask("Pay?"), later(), fail_fast=True)
        await ctx.ask("What now?")

    with local_mesh(agent) as mesh:
        mesh.client.submit(shop)
        mesh.run(40)
        assert [each["question"] for each in mesh.questions()] == ["What now?"]


def test_handles_that_have_all_ended_are_gathered_in_the_same_order_in_a_replay(agent) -> None:
    orders: list[list[str]] = []

    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> None:
        seen: list[str] = []

        async def take(handle: Any) -> None:
            seen.append(await handle)

        handles = [await ctx.submit("offer", **one) for one in offers(c=3, b=1.5, a=0)]
        await ctx.sleep(4.5)
        await ctx.gather(*map(take, handles))
        orders.append(seen)
        await ctx.sleep(60)

    with local_mesh(agent) as mesh:
        mesh.client.call(shop)
        assert orders == orders[:1] * 2


@pytest.mark.parametrize(
    "misuse",
    [
        lambda ctx: ctx.first(),
        lambda ctx: ctx.gather(ctx.sleep(1), fail_fast=True, allow_partial=True),
        lambda ctx: ctx.map("offer", [], fail_fast=True, return_exceptions=True),
    ],
)
def test_a_race_that_makes_no_sense_is_refused(agent, misuse) -> None:
    @agent.workflow(retries=0)
    async def shop(ctx: Context) -> None:
        await misuse(ctx)

    with local_mesh(agent) as mesh:
        assert ended(mesh, mesh.client.submit(shop))["error"]["kind"] == "ValueError"


def test_a_list_in_place_of_awaitables_is_an_error_that_says_so(agent) -> None:
    @agent.workflow(retries=0)
    async def shop(ctx: Context) -> None:
        await ctx.first([])

    with local_mesh(agent) as mesh:
        assert ended(mesh, mesh.client.submit(shop))["error"]["kind"] == "TypeError"


@pytest.mark.parametrize("delay_ms", range(0, 40, 4))
def test_no_message_is_lost_when_the_peers_crash_in_the_middle_of_races(agent, delay_ms) -> None:
    @agent.workflow(strict=True)
    async def inbox(ctx: Context) -> Any:
        got = ctx.state or [await ctx.receive("go")]
        for _ in range(3):
            index, value = await ctx.first(ctx.receive("a"), ctx.receive("b"), ctx.sleep(10))
            if index == 2:
                return got[1:]
            got.append(value)
        return ctx.go_on(got)

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(inbox)
        for value in ("a1", "b1", "a2", "b2", "b3", "a3", "b4"):
            mesh.client.send(run.id, value[0], value)
        mesh.client.send(run.id, "go", "go")
        mesh.run(delay_ms / 2000)
        restart_all(mesh)
        got = sorted(result(mesh, run), key=lambda value: value[0])
        assert got == ["a1", "a2", "a3", "b1", "b2", "b3", "b4"]


def test_more_losers_than_fit_into_one_request_are_all_cancelled(agent, monkeypatch) -> None:
    monkeypatch.setattr("mesh.agent.workflow.step_runner.WITHDRAWN_AT_ONCE", 2)

    @agent.workflow(strict=True)
    async def shop(ctx: Context) -> None:
        await ctx.first(ctx.map("offer", offers(a=9, b=9, c=9, d=9, e=9)), ctx.sleep(1))
        await ctx.sleep(20)

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(shop)
        result(mesh, run)
        assert children(mesh, run) == ["cancelled"] * 5


def test_a_receive_that_had_returned_in_a_losing_branch_keeps_its_message(agent) -> None:
    @agent.workflow(strict=True)
    async def inbox(ctx: Context) -> list[str]:
        got = []

        async def collect() -> None:
            while True:
                got.append(await ctx.receive("news"))

        for _ in range(3):
            await ctx.first(collect(), ctx.sleep(10))
            got.append("tick")
        return got

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(inbox)
        for value in "abc":
            mesh.client.send(run.id, "news", value)
            mesh.run(7)
        assert result(mesh, run) == ["a", "b", "tick", "c", "tick", "tick"]


def test_a_stream_that_loses_a_race_shows_the_same_parts_in_a_replay(agent) -> None:
    @agent.skill
    async def ticks(ctx: Context) -> AsyncIterator[int]:
        for number in range(10):
            yield number
            await ctx.sleep(2)

    @agent.workflow(strict=True)
    async def watch(ctx: Context) -> list[int]:
        got = []

        async def read() -> None:
            async for part in ctx.stream(ticks):
                got.append(part)  # It is cancelled half way.

        await ctx.first(read(), ctx.sleep(5))
        await ctx.sleep(10)
        return got

    with local_mesh(agent) as mesh:
        assert mesh.client.call(watch) == [0, 1, 2]
