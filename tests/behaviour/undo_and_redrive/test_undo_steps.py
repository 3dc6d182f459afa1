"""Undo steps run once, in reverse order, when a run is cancelled or fails for good."""

import contextlib
from typing import Any

import pytest

from mesh.agent import Agent, Context, NoRetry, StepFailed, TaskFailed
from tests.support.local_mesh.agents import diary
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
    repair,
    restart_all,
    result,
    state,
    until_suspended,
)

BOOKED = ["book flight", "book hotel"]
UNDONE = [*BOOKED, "unbook hotel", "unbook flight"]


async def book(ctx: Context, *things: str) -> None:
    for thing in things or ("flight", "hotel"):
        await ctx.step(do, f"book {thing}")
        ctx.compensate(do, f"unbook {thing}")


async def naps(ctx: Context) -> None:
    for _ in range(1000):
        await ctx.sleep(1)


WAITS = {
    "a message": lambda ctx: ctx.receive("go"),
    "a question": lambda ctx: ctx.ask("Go?"),
    "a long sleep": lambda ctx: ctx.sleep(DAY_S),
    "short sleeps": naps,
    "a child": lambda ctx: ctx.call("idle"),
    "a race": lambda ctx: ctx.first(ctx.ask("Go?"), ctx.call("idle")),
    "a step": lambda ctx: ctx.step(naps, ctx),
}


@pytest.fixture(autouse=True)
def _an_idle_skill(agent: Agent) -> None:
    @agent.skill
    async def idle(ctx: Context) -> None:
        await ctx.sleep(1000)


@pytest.mark.parametrize("after_s", [1, 30])
@pytest.mark.parametrize("wait", WAITS)
def test_a_cancel_undoes_in_reverse_order_whatever_the_run_waits_for(agent, wait, after_s) -> None:
    @agent.workflow(strict=True)
    async def trip(ctx: Context) -> None:
        await book(ctx)
        await WAITS[wait](ctx)
        await ctx.step(do, "pay")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(after_s)
        run.cancel()
        assert ended(mesh, run)["state"] == "cancelled"
        assert effects() == UNDONE
        assert mesh.questions() == []
        assert set(children(mesh, run)) <= {"cancelled"}


@pytest.mark.parametrize(
    ("error", "retries", "end"),
    [(NoRetry, 2, "failed"), (RuntimeError, 0, "failed"), (RuntimeError, 2, "dead")],
)
def test_a_failure_for_good_undoes_once_and_keeps_its_error(agent, error, retries, end) -> None:
    @agent.workflow(retries=retries)
    async def trip(ctx: Context) -> None:
        await book(ctx)
        raise error("no seats")

    with local_mesh(agent) as mesh:
        with pytest.raises(TaskFailed, match="no seats") as caught:
            mesh.client.call(trip)
        assert (caught.value.state, caught.value.kind) == (end, error.__name__)
        assert effects() == UNDONE, "the caller hears of the end after the undo steps"


@pytest.mark.parametrize("wait", ["a message", "short sleeps", "a child"])
def test_a_run_that_misses_its_deadline_is_undone(agent, wait) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx)
        await WAITS[wait](ctx)

    with local_mesh(agent) as mesh:
        run = mesh.client.options(deadline=20).submit(trip)
        assert ended(mesh, run)["error"]["kind"] == "Expired"
        assert effects() == UNDONE


def test_a_run_whose_attempts_all_time_out_is_undone(agent) -> None:
    @agent.workflow(timeout=3, retries=1)
    async def trip(ctx: Context) -> None:
        await book(ctx)
        await ctx.step(naps, ctx)

    with local_mesh(agent) as mesh:
        assert ended(mesh, mesh.client.submit(trip))["state"] == "dead"
        assert effects() == UNDONE


@pytest.mark.parametrize("trouble", ["suspension", "timeout", "retry", "crash"])
def test_a_run_that_succeeds_in_the_end_is_not_undone(agent, trouble) -> None:
    @agent.workflow(timeout=8)
    async def trip(ctx: Context) -> int:
        async def slow_at_first() -> None:
            await ctx.sleep(100 if ctx.attempt == 1 else 0)

        await book(ctx)
        if trouble == "retry" and ctx.attempt == 1:
            raise RuntimeError("a passing error")
        await (ctx.sleep(60) if trouble == "suspension" else ctx.step(slow_at_first))
        await ctx.step(do, "pay")
        return ctx.attempt

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(1)
        if trouble == "crash":
            restart_all(mesh)
        assert result(mesh, run) == 2
        run.cancel()
        mesh.run(30)
        assert effects() == [*BOOKED, "pay"]


def test_steps_in_an_except_block_do_not_run_because_an_attempt_timed_out(agent) -> None:
    @agent.workflow(timeout=2)
    async def trip(ctx: Context) -> None:
        async def slow_at_first() -> None:
            await ctx.sleep(20 if ctx.attempt == 1 else 0)

        await ctx.step(do, "book")
        try:
            await ctx.step(slow_at_first)
            await ctx.step(do, "pay")
        except BaseException:
            await ctx.step(do, "unbook")
            raise

    with local_mesh(agent) as mesh:
        mesh.client.call(trip)
        assert effects() == ["book", "pay"]


def test_a_step_that_is_running_at_the_cancel_is_undone_too(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        seat = await ctx.step(do_slowly, "book")
        ctx.compensate(do, f"un{seat}")
        await ctx.step(do, "pay")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(5)
        run.cancel()
        assert ended(mesh, run)["state"] == "cancelled"
        assert effects() == ["book", "unbook"]


def test_an_undo_step_that_a_method_registers_is_found_after_an_early_cancel(agent) -> None:
    class Agency:
        async def book(self, ctx: Context) -> None:
            await ctx.step(do_slowly, "book")
            ctx.compensate(do, "unbook")

    @agent.workflow
    async def trip(ctx: Context) -> None:
        await Agency().book(ctx)
        await ctx.receive("go")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(5)
        run.cancel()
        assert ended(mesh, run)["state"] == "cancelled"
        assert effects() == ["book", "unbook"]


def test_an_undo_step_that_was_registered_first_covers_a_step_that_failed(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        await ctx.step(do_if_repaired, "book")
        ctx.compensate(do, "never registered")

    with local_mesh(agent) as mesh:
        assert ended(mesh, mesh.client.submit(trip))["error"]["kind"] == "StepFailed"
        assert effects() == ["unbook"]


def test_a_run_that_is_cancelled_before_it_starts_has_nothing_to_undo(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        await ctx.step(do, "book")

    with local_mesh(agent) as mesh:
        run = mesh.client.options(delay=60).submit(trip)
        assert run.cancel() == "cancelled"
        mesh.run(90)
        assert effects() == []


def test_undo_steps_of_branches_run_in_the_reverse_order_of_time(agent) -> None:
    @agent.workflow(strict=True)
    async def trip(ctx: Context) -> None:
        async def later(seconds: int, thing: str) -> None:
            await ctx.sleep(seconds)
            await book(ctx, thing)

        await ctx.gather(later(20, "hotel"), later(1, "flight"))
        raise NoRetry("no seats")

    with local_mesh(agent) as mesh:
        ended(mesh, mesh.client.submit(trip))
        assert effects() == UNDONE


def test_what_the_loser_of_a_race_had_booked_is_undone_with_the_rest(agent) -> None:
    @agent.workflow(strict=True)
    async def trip(ctx: Context) -> None:
        async def loser() -> None:
            await book(ctx, "flight")
            await ctx.receive("never")
            await book(ctx, "car")

        await ctx.first(loser(), ctx.sleep(60))
        await book(ctx, "hotel")
        raise NoRetry("no seats")

    with local_mesh(agent) as mesh:
        ended(mesh, mesh.client.submit(trip))
        assert effects() == UNDONE


def test_a_cancel_is_not_shown_to_the_handler_as_a_failure_of_its_child(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx)
        try:
            await ctx.call("idle")
        except TaskFailed:
            ctx.compensate(do, "undo the fallback")
            await ctx.step(do, "fallback")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(2)
        run.cancel()
        assert ended(mesh, run)["state"] == "cancelled"
        assert effects() == UNDONE


@pytest.mark.parametrize("peers", [1, 3])
@pytest.mark.parametrize("is_repeatable", [True, False])
def test_undoing_goes_on_where_it_was_after_a_crash(agent, is_repeatable, peers) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "last")
        ctx.options(repeatable=is_repeatable).compensate(do_slowly, "refund")
        ctx.compensate(do, "first")
        await ctx.receive("go")

    with local_mesh(agent, peers) as mesh:
        run = mesh.client.submit(trip)
        until_suspended(mesh, run)
        run.cancel()
        mesh.run(3)
        restart_all(mesh)
        told = ended(mesh, run)
        assert told["state"] == "cancelled"
        assert effects() == ["first", *["refund"] * (1 + is_repeatable), "last"]
        assert ("outcome is unknown" in told["error"]["message"]) != is_repeatable


@pytest.mark.parametrize("delay_s", [0, 0.001, 0.003, 0.01, 1])
def test_an_acknowledged_cancel_is_undone_although_its_peer_is_lost(agent, delay_s) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx)
        await ctx.receive("go")

    with local_mesh(agent, peers=3) as mesh:
        mesh.run(5)
        run = mesh.client.submit(trip)
        until_suspended(mesh, run)
        run.cancel()
        mesh.run(delay_s)
        mesh.kill("peer-1")
        mesh.run(30)
        assert ended(mesh, run)["state"] == "cancelled"
        assert list(dict.fromkeys(effects())) == UNDONE


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("delay_ms", range(0, 24, 2))
@pytest.mark.sweep(8)
def test_whenever_a_cancel_comes_all_is_undone_or_nothing(agent, delay_ms, crashes) -> None:
    @agent.skill
    def reserve(thing: str) -> None:
        do(f"book {thing}")

    @agent.workflow(strict=True)
    async def trip(ctx: Context) -> None:
        await book(ctx)
        ctx.compensate(do, "unbook car")
        await ctx.gather(book(ctx, "table", "show"), ctx.call(reserve, thing="car"))
        await ctx.first(ctx.receive("never"), book(ctx, "boat"))

    with local_mesh(agent, peers=3) as mesh:
        mesh.run(5)
        run = mesh.client.options(to="peer-2", strategy="direct").submit(trip)
        mesh.run(delay_ms / 1000)
        run.cancel()
        if crashes:
            mesh.run(0.005)
            restart_all(mesh)
        told = ended(mesh, run)
        undone = {effect.removeprefix("un") for effect in effects() if effect.startswith("un")}
        booked = {effect for effect in effects() if effect.startswith("book")}
        assert undone == set() if told["state"] == "done" else booked <= undone


def test_a_forced_cancel_skips_the_undo_steps_of_a_run_and_a_redrive_runs_them(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx)
        await ctx.first(ctx.ask("Go?"), ctx.call("idle"))

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        until_suspended(mesh, run)
        assert run.cancel(force=True) == "cancelled"
        mesh.run(10)
        assert (effects(), mesh.questions(), children(mesh, run)) == (BOOKED, [], ["cancelled"])
        assert mesh.client.redrive(run.id)["redriven"] == [run.id]
        assert (ended(mesh, run)["state"], effects()) == ("cancelled", UNDONE)


def test_a_forced_cancel_ends_a_run_whose_undo_step_hangs(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        ctx.compensate(naps, ctx)
        raise NoRetry("no seats")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(10)
        run.cancel(force=True)
        told = ended(mesh, run)
        assert (told["state"], effects(), mesh.now < 20) == ("failed", [], True)
        assert "undo" in told["error"]["message"]


@pytest.mark.parametrize("redriven", ["trip", "holiday"])
def test_a_run_whose_first_undo_step_was_cut_short_never_goes_forward(agent, redriven) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        await ctx.step(do, "book")
        ctx.compensate(do_slowly, "unbook")
        await ctx.step(do_if_repaired, "pay")

    @agent.workflow
    async def holiday(ctx: Context) -> None:
        await ctx.call(trip)

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(holiday)
        mesh.run_until(lambda: "unbook" in effects())
        tasks = {each["skill"].partition("@")[0]: each["task"] for each in mesh.client.tasks()}
        mesh.client.cancel(tasks["trip"], force=True)
        ended(mesh, run)
        repair()
        told = mesh.client.redrive(tasks[redriven])
        mesh.run(60)
        if redriven == "trip":
            assert effects() == ["book", "unbook", "unbook"]
        else:
            assert effects() == ["book", "unbook"]
            assert "may have run" in told["refused"][0]["reason"]


def test_a_run_that_is_cancelled_between_two_attempts_is_undone_without_delay(agent) -> None:
    @agent.workflow(backoff=500)
    async def trip(ctx: Context) -> None:
        await book(ctx)
        raise RuntimeError("a passing error")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(5)
        run.cancel()
        assert (ended(mesh, run)["state"], effects(), mesh.now < 20) == ("cancelled", UNDONE, True)


@pytest.mark.parametrize("budget", [{"tokens": 100}, {"seconds": 3}, {"calls": 2}], ids=str)
def test_a_run_whose_budget_ran_out_is_undone(agent, budget) -> None:
    @agent.skill
    async def think(ctx: Context) -> None:
        await ctx.sleep(1)
        await ctx.spend(tokens=40)

    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx)
        while True:
            await ctx.call(think)

    with local_mesh(agent) as mesh:
        told = ended(mesh, mesh.client.options(budget=budget).submit(trip))
        assert (told["error"]["kind"], effects()) == ("BudgetExceeded", UNDONE), told["error"]


def test_undo_steps_wait_for_a_host_of_their_workflow(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx)
        await ctx.receive("go")

    with local_mesh({"peer-2": agent}, peers=2) as mesh:
        run = mesh.client.options(deadline=20).submit(trip)
        until_suspended(mesh, run)
        mesh.kill("peer-2")
        mesh.run(60)
        mesh.restart("peer-2")
        assert (ended(mesh, run)["state"], effects()) == ("expired", UNDONE)


def test_a_second_cancel_does_not_interrupt_the_undo_steps(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        ctx.compensate(do_slowly, "refund")
        await ctx.receive("go")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        for reason in ("first reason", "second reason", "third reason"):
            mesh.run(3)
            run.cancel(reason)
        assert "first reason" in ended(mesh, run)["error"]["message"]
        assert effects() == ["refund", "unbook"]


def test_undo_steps_may_take_longer_than_the_deadline_of_the_run(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        ctx.compensate(do_slowly, "refund")
        await ctx.receive("go")

    with local_mesh(agent) as mesh:
        run = mesh.client.options(deadline=5).submit(trip)
        mesh.run(1)
        run.cancel()
        assert ended(mesh, run)["state"] == "cancelled"
        assert effects() == ["refund", "unbook"]


def test_an_undo_step_is_retried_by_its_own_policy_also_across_a_suspension(agent) -> None:
    def refund() -> None:
        diary.append("refund")
        if diary.count("refund") < 4:
            raise ConnectionError("the bank is down")

    @agent.workflow(retries=0)
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        ctx.options(retries=5, backoff=60).compensate(refund)
        ctx.compensate(do, "notify")
        raise NoRetry("no seats")

    with local_mesh(agent) as mesh:
        told = ended(mesh, mesh.client.submit(trip))
        assert effects() == ["notify", *["refund"] * 4, "unbook"]
        assert "bank" not in told["error"]["message"]
        assert mesh.now > 180


@pytest.mark.parametrize("end", ["cancelled", "failed"])
def test_a_failing_undo_step_is_reported_and_a_redrive_retries_only_that(agent, end) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        ctx.compensate(do_if_repaired, "refund")
        ctx.compensate(do, "notify")
        await ctx.sleep(10)
        raise NoRetry("no seats")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(1)
        if end == "cancelled":
            run.cancel()
        told = ended(mesh, run)
        assert (told["state"], effects()) == (end, ["notify", "unbook"])
        assert "cannot refund" in told["error"]["message"]
        repair()
        restart_all(mesh)
        assert mesh.client.redrive(run.id)["redriven"] == [run.id]
        told = ended(mesh, run)
        assert (told["state"], effects()) == (end, ["notify", "unbook", "refund"])
        assert "cannot refund" not in told["error"]["message"]
        assert mesh.client.redrive(run.id)["redriven"] == []


@pytest.mark.parametrize("how", ["cancel", "failure"])
def test_child_workflows_are_undone_before_their_parent(agent, how) -> None:
    @agent.workflow
    async def stay(ctx: Context) -> None:
        await ctx.step(do, "book hotel")
        ctx.compensate(do, "unbook hotel")
        ctx.compensate(do_slowly, "call the hotel")
        await ctx.receive("go")

    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx, "flight")
        await ctx.submit(stay)
        await ctx.sleep(20)
        raise NoRetry("no seats")

    with local_mesh(agent, peers=3) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(2)
        if how == "cancel":
            run.cancel()
        ended(mesh, run)
        assert effects() == [*BOOKED, "call the hotel", "unbook hotel", "unbook flight"]


def test_a_child_is_undone_when_a_parent_without_undo_steps_is_cancelled(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx)
        await ctx.receive("go")

    @agent.skill
    async def plan(ctx: Context) -> None:
        await ctx.call("trip")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(plan)
        mesh.run(2)
        run.cancel()
        mesh.run(10)
        assert (effects(), children(mesh, run)) == (UNDONE, ["cancelled"])


def test_a_child_that_loses_a_race_is_undone(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        await book(ctx)
        await ctx.receive("go")

    @agent.workflow
    async def plan(ctx: Context) -> int:
        return (await ctx.first(ctx.call("trip"), ctx.sleep(60)))[0]

    with local_mesh(agent) as mesh:
        assert mesh.client.call(plan) == 1
        mesh.run(10)
        assert effects() == UNDONE


def test_a_parent_hears_of_its_childs_failure_after_the_undo_steps(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        ctx.compensate(do_slowly, "refund")
        raise NoRetry("no seats")

    @agent.workflow
    async def plan(ctx: Context) -> None:
        with contextlib.suppress(TaskFailed):
            await ctx.call(trip)
        await ctx.step(do, "stay at home")

    with local_mesh(agent) as mesh:
        mesh.client.call(plan)
        assert effects() == ["refund", "unbook", "stay at home"]


def test_an_undo_step_may_call_a_skill(agent) -> None:
    @agent.skill
    def unbook() -> None:
        do("unbook")

    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(ctx.call, "unbook")
        await ctx.receive("go")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(1)
        run.cancel()
        told = ended(mesh, run)
        assert effects() == ["unbook"], told["error"]


def test_an_undo_function_that_takes_steps_is_refused_when_it_is_registered(agent) -> None:
    @agent.workflow(retries=0)
    async def trip(ctx: Context) -> None:
        ctx.compensate(lambda: ctx.call("idle"))

    with local_mesh(agent) as mesh:
        assert ended(mesh, mesh.client.submit(trip))["error"]["kind"] == "TypeError"


def test_an_undo_step_gets_its_arguments_as_they_were_at_its_registration(agent) -> None:
    def release(seats: list[str]) -> None:
        do(f"release {','.join(seats)}")

    @agent.workflow
    async def trip(ctx: Context) -> None:
        for seat in ("a", "b"):
            ctx.compensate(release, [await ctx.step(str.upper, seat)])
        raise NoRetry("no seats")

    with local_mesh(agent) as mesh:
        ended(mesh, mesh.client.submit(trip))
        assert effects() == ["release B", "release A"]


def test_continue_as_new_forgets_the_undo_steps_so_far(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> Any:
        await book(ctx, ctx.state or "flight")
        if ctx.state is None:
            return ctx.go_on("hotel")
        return await ctx.receive("go")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run(2)
        run.cancel()
        ended(mesh, run)
        assert effects() == [*BOOKED, "unbook hotel"]


def test_an_exclusive_key_is_held_until_the_undo_steps_have_run(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context, name: str) -> None:
        await ctx.step(do, f"book {name}")
        ctx.compensate(do, f"unbook {name}")
        ctx.compensate(do_slowly, f"refund {name}")
        await ctx.sleep(8)
        raise NoRetry("no seats")

    with local_mesh(agent, peers=3) as mesh:
        runs = [mesh.client.options(exclusive="seat").submit(trip, name=name) for name in "ab"]
        for run in runs:
            ended(mesh, run)
        assert [effect.split()[0] for effect in effects()] == ["book", "refund", "unbook"] * 2


def test_a_question_of_a_run_that_is_being_undone_takes_no_answer(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do_slowly, "refund")
        await ctx.ask("Go?")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        mesh.run_until(mesh.questions)
        run.cancel()
        mesh.run(2)
        assert (state(mesh, run), mesh.questions()) == ("running", [])


def test_a_caught_failure_undoes_nothing(agent) -> None:
    @agent.workflow
    async def trip(ctx: Context) -> str:
        await book(ctx)
        with contextlib.suppress(StepFailed):
            await ctx.step(do_if_repaired, "upgrade")
        return await ctx.ask("Go?")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        answer(mesh, "Go?", "yes")
        assert (run.result(), effects()) == ("yes", BOOKED)


def test_registering_the_value_of_a_function_says_what_to_write_instead(agent) -> None:
    @agent.workflow(retries=0)
    async def trip(ctx: Context) -> None:
        ctx.compensate(do("unbook"))

    with local_mesh(agent) as mesh, pytest.raises(TaskFailed, match="a function and its arguments"):
        mesh.client.call(trip)


def test_the_key_of_an_undo_call_is_refused_instead_of_being_dropped(agent):
    @agent.workflow(retries=0)
    async def order(ctx: Context) -> None:
        ctx.compensate(ctx.options(key="refund-7").call, "refund")

    with local_mesh(agent) as mesh:
        error = ended(mesh, mesh.client.submit(order))["error"]
        assert "cannot have a key, and this one has 'refund-7'" in error["message"]


def test_an_undo_call_has_the_options_of_both_contexts(agent):
    @agent.skill(retries=0)
    def release(ctx: Context) -> None:
        do(f"{ctx.peer} {ctx.attempt}")
        if ctx.attempt == 1:
            raise ConnectionError

    @agent.workflow(strict=True, retries=0)
    async def order(ctx: Context) -> None:
        for peer in ("peer-2", "peer-3"):
            ctx.options(to=peer).compensate(ctx.options(retries=1).call, release)
        raise NoRetry("out of stock")

    with local_mesh(agent, peers=3) as mesh:
        ended(mesh, mesh.client.submit(order))
        assert effects() == ["peer-3 1", "peer-3 2", "peer-2 1", "peer-2 2"]
