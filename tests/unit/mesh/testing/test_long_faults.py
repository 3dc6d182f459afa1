"""Long faults outlast an application's limits, and do not blame it for what the test assumes."""

import asyncio
import contextlib

import pytest

from mesh import Agent, Context, Unanswered
from mesh.testing import explore
from mesh.testing.explorer.plans import LONG, Aimed, Plan, Point, packed

desk = Agent("desk")
done = []


@desk.skill(retries=1)
async def pay() -> None:
    done.append("begun")
    await asyncio.sleep(1)
    done.append("paid")


@desk.workflow(strict=True)
async def race(ctx: Context) -> bool:
    winner, _ = await ctx.first(ctx.call(pay), ctx.sleep(10))
    return winner == 0


@desk.workflow(strict=True)
async def add(ctx: Context, amount: int) -> None:
    await ctx.board.put("sum", (await ctx.board.get("sum") or 0) + amount)


@desk.workflow(strict=True)
async def store(ctx: Context, amount: int) -> None:
    await ctx.board.put("sum", amount)


def struck(test, fault, *point):
    subject, aimed = (
        explore(agents=desk, peers=1)(test).explored.subject,
        Aimed(fault, Point(*point)),
    )
    assert aimed in subject.run(Plan(1)).possible
    done.clear()
    return subject.run(Plan(1, (aimed,)))


@pytest.mark.parametrize(("fault", "fails"), [("stall-before", False), ("stall-after", True)])
def test_a_stall_lets_a_timer_win(fault, fails):
    def test(mesh):
        assert mesh.client.call(race) == ("paid" in done)

    run = struck(test, fault, "pay", "handler", "", 1)
    assert (bool(run.trouble), run.is_void) == (fails, False)


def test_a_timeout_that_reaches_the_test_voids_the_run():
    def test(mesh):
        mesh.client.options(timeout=5, retries=0).call(pay)

    assert struck(test, "stall-before", "pay", "handler", "", 1).is_void


def test_a_crash_falls_inside_a_handler():
    run = struck(lambda mesh: mesh.client.call(pay), "crash-during", "pay", "handler", "", 1)
    assert (run.trouble, done) == (None, ["begun", "begun", "paid"])


@pytest.mark.parametrize(
    ("skill", "total", "looks", "is_void"),
    [(add, 3, False, False), (add, 3, True, True), (store, 2, False, True)],
)
def test_an_overtaken_run_counts_unless_the_test_relies_on_its_wait(skill, total, looks, is_void):
    def test(mesh):
        for amount in (1, 2):
            mesh.client.submit(skill, amount=amount)
            mesh.run(1)
            assert not looks or mesh.client.board.get("sum")
        assert mesh.client.board.get("sum") == total

    run = struck(test, "overtake", "add" if skill is add else "store", "write", "board.put", 1)
    assert (run.is_void, run.trouble is None) == (is_void, is_void)


def test_faults_share_runs_only_if_there_are_too_many():
    faults = [Aimed(f, Point("a", "step", "b", n)) for n in range(20) for f in ("delay", "freeze")]
    plans = [Plan(1, (each,)) for each in faults]
    assert packed(plans, 40) == plans
    shared = packed(plans, 30)
    assert len(shared) <= 30
    assert sorted(each for plan in shared for each in plan.faults) == sorted(faults)
    assert all(sum(each.fault in LONG for each in plan.faults) <= 1 for plan in shared)


@desk.workflow(strict=False)
async def limited(ctx: Context) -> bool:
    try:
        await asyncio.wait_for(ctx.call(pay), 10)
    except TimeoutError:
        return False
    return True


@desk.workflow(strict=True)
async def confirmed(ctx: Context) -> bool:
    with contextlib.suppress(Unanswered):
        await ctx.gather(ctx.call(confirm, task=ctx.task), ctx.receive("paid", timeout=10))
        return True
    return False


@desk.skill
async def confirm(ctx: Context, task: str) -> None:
    await ctx.call(pay)
    await ctx.send(task, "paid")


@desk.workflow(strict=True)
async def paid_and_told(ctx: Context) -> bool:
    await ctx.first(ctx.sleep(0.1), ctx.sleep(5))
    return await ctx.call(race)


@pytest.mark.parametrize(("skill", "line"), [(race, 2), (limited, 0), (confirmed, 3)])
def test_the_story_names_the_timer_that_a_stall_has_let_win(skill, line):
    def test(mesh):
        assert mesh.client.call(skill)

    run = struck(test, "stall-before", "pay", "handler", "", 1)
    where = f"`{skill.__name__}` (test_long_faults.py:{skill.__code__.co_firstlineno + line})"
    assert run.causes[1:] == [f"A timer of 10 s in {where} ran out"]


def test_the_causes_name_no_timer_that_has_lost_or_ended_before():
    def test(mesh):
        assert mesh.client.call(paid_and_told)

    [_, timer] = struck(test, "stall-before", "pay", "handler", "", 1).causes
    assert "`race`" in timer
