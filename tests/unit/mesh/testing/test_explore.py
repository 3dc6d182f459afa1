"""`explore` finds planted bugs, tells their story, and accuses no corrected twin."""

import asyncio
import random
import re
import time
from datetime import UTC, date, datetime
from time import time as imported_time
from uuid import uuid4

import pytest

from mesh import Agent, Context, NoRetry
from mesh.testing import LocalMesh, explore
from mesh.testing.explorer.plans import Aimed, Plan, Point, read_plan
from mesh.testing.explorer.search import Search

shop = Agent("shop")
charges = []
CRASH = Aimed("crash-after", Point("order", "step", "charge", 1))


@pytest.fixture(autouse=True)
def _in_a_folder_of_its_own(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def charge(key: str) -> None:
    charges.append(key)


@shop.workflow(strict=True)
async def order(ctx: Context) -> None:
    await ctx.step(charge, ctx.idempotency_key)
    await ctx.board.put("paid", True)


@shop.workflow(strict=True)
async def count(ctx: Context) -> None:
    await ctx.board.put("count", (await ctx.board.get("count") or 0) + 1)


@shop.workflow(strict=True)
async def count_twice(ctx: Context) -> None:
    first = await ctx.submit(count)
    await ctx.sleep(0.5)
    await ctx.call(count)
    await first.result()


@shop.workflow(strict=True)
async def fickle(ctx: Context) -> None:
    await ctx.step(charge, str(uuid4()))
    await ctx.step(charge, "again")


@shop.on("stock/", strict=True, retries=0)
async def audit(ctx: Context, value: int) -> float:
    assert value >= 0, "oversold"
    return 1 / value


@shop.skill(retries=0)
def refuse() -> None:
    raise ValueError("sold out")


@shop.workflow(strict=True)
async def transfer(ctx: Context, to: str) -> None:
    await ctx.sleep(3)
    await ctx.options(exclusive=to).call(order)


def charged_once(mesh):
    charges.clear()
    mesh.client.call(order)
    assert len(charges) == 1


def explored(test, **options):
    return explore(**{"agents": shop, "seed": 1} | options)(test)


def failure_of(test, **options):
    with pytest.raises(AssertionError) as failed:
        explored(test, **options)()
    return str(failed.value)


def test_a_double_charge_is_told_tried_first_next_time_and_replayed(monkeypatch):
    told = failure_of(charged_once, runs=4)
    line = order.__code__.co_firstlineno + 2
    assert (
        f"`charge` in `order` (test_explore.py:{line}) ran, its peer died before that was "
        "recorded, and it ran again."
    ) in told
    assert "failed in run 1." in failure_of(charged_once, seed=2, runs=1)
    monkeypatch.setenv("MESH_REPLAY", re.search(r"MESH_REPLAY=(\S+)", told)[1])
    head, _, story = failure_of(charged_once, seed=3).partition("\n")
    assert (head, story) == ("charged_once failed in a replay.", told.partition("\n")[2])


def test_a_failure_whose_step_is_gone_is_kept_and_its_replay_does_not_pass(monkeypatch):
    plan = Plan(1, (Aimed("crash-after", Point("order", "step", "bill", 1)),))
    test = explored(charged_once, runs=1, peers=1)
    test.explored.remember(test.explored.subject.run(plan))
    test()
    assert test.explored.last_failure() == plan
    monkeypatch.setenv("MESH_REPLAY", str(plan))
    assert "did not strike" in failure_of(charged_once, peers=1)


def test_faults_that_a_failure_does_not_need_are_left_out():
    subject = explored(charged_once).explored.subject
    failed = subject.run(Plan(1, (CRASH._replace(fault="delay"), CRASH)))
    assert len(failed.struck) == 2
    assert Search(subject, 1).shrink(failed).plan == Plan(1, (CRASH,))


def test_a_delay_finds_a_lost_update():
    def test(mesh):
        mesh.client.call(count_twice)
        assert mesh.client.board.get("count") == 2

    assert re.search(r"`board.put` in `count` \S+ was delayed", failure_of(test, runs=4))


def test_a_replay_finds_a_workflow_that_is_not_deterministic():
    subject = explored(lambda mesh: mesh.client.call(fickle)).explored.subject
    run = subject.run(Plan(1, (Aimed("replay", Point("fickle", "step", "charge", 1)),)))
    assert "WorkflowChanged" in run.trouble.text


def test_an_impatient_test_of_correct_code_survives_every_fault(capsys):
    def test(mesh):
        charges.clear()
        handle = mesh.client.submit(order)
        mesh.run(1)
        assert len(set(charges)) == 1
        handle.result(timeout=0.1)
        assert mesh.client.board.get("paid")

    explored(test, runs=27)()
    assert "27 runs with seed 1, which covered 25 of 25" in capsys.readouterr().out


def test_steps_fail_only_on_request():
    assert "raised ConnectionError" in failure_of(charged_once, also="error", without="crash-after")


def deadlock(mesh):
    mesh.client.options(exclusive="a").submit(transfer, to="b")
    mesh.client.options(exclusive="b").submit(transfer, to="a")


@pytest.mark.parametrize(
    ("test", "words"),
    [
        (lambda mesh: mesh.client.board.put("stock/tea", -1), "an assertion failed in `audit`"),
        (lambda mesh: mesh.client.board.put("stock/tea", 0), "its error: ZeroDivisionError"),
        (lambda mesh: mesh.client.submit(refuse), "`refuse` failed, and nobody got"),
        (deadlock, "a deadlock: `transfer`"),
    ],
)
def test_what_no_test_sees_fails_it_and_a_plain_mesh_only_prints_it(test, words, capsys):
    assert words in failure_of(test, runs=1, peers=1)
    with LocalMesh(peers=1, agents=shop, seed=1) as mesh:
        test(mesh)
        mesh.run(1)
    assert words in capsys.readouterr().err


@explore(agents=shop, runs=1, peers=1, dead_letters=[audit])
def test_expected_failures_pass_and_fixtures_are_passed_on(mesh, tmp_path):
    assert tmp_path.is_dir()
    mesh.client.board.put("stock/tea", 0)
    assert mesh.client.submit(refuse).outcome().error


def test_a_test_that_forgets_to_reset_its_state_is_told_so():
    def test(mesh):
        runs.append(mesh.seed)
        if len(runs) > 1:
            pytest.fail("twice")

    runs = []
    assert "Reset the test's globals" in failure_of(test, peers=1)


def test_chance_and_time_follow_the_seed_and_are_real_again_afterwards():
    agent, seen = Agent("dice"), []

    @agent.skill
    def look(ctx: Context) -> None:
        time.sleep(20)
        assert date.today().year in (1999, 2000)  # noqa: DTZ011
        assert f"{datetime.now(UTC):%F %T}" == "2000-01-01 00:00:10"
        seen.append((uuid4(), random.random(), imported_time()))

    before = (time.time, imported_time, vars(datetime)["now"], random.getstate())
    for seed in (1, 1, 2):
        options = {"agents": agent, "peers": 1, "runs": 1, "start": "1999-12-31T23:59:50"}
        explored(lambda mesh: mesh.client.call(look), seed=seed, **options)()
    assert seen[0] == seen[1]
    assert not set(seen[0]) & set(seen[2])
    assert before == (time.time, imported_time, vars(datetime)["now"], random.getstate())


def test_a_plan_with_any_names_is_read_back():
    plan = Plan(7, (Aimed("delay", Point("a/b:c", "step", "<lambda>, é", 2)), CRASH))
    assert read_plan(str(plan)) == plan
    with pytest.raises(ValueError, match="copy the whole line"):
        read_plan(str(plan)[:-4])


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"runs": 0}, "at least 1"),
        ({"also": ["flood"]}, "the faults are crash-after"),
        ({"record": "tape"}, "cannot record"),
        ({"pears": 3}, "pears"),
    ],
)
def test_bad_arguments_are_refused_at_once(options, words):
    with pytest.raises((TypeError, ValueError), match=words):
        explored(charged_once, **options)


def test_the_pause_before_a_retry_is_not_told_as_a_sleep_of_the_handler():
    agent = Agent("retrier")

    def refuse() -> None:
        raise ConnectionError

    @agent.workflow
    async def insist(ctx: Context) -> None:
        await ctx.options(retries=1, backoff=1).step(refuse)

    @explore(agents=agent, runs=1, seed=1, peers=1)
    def test(mesh):
        mesh.client.options(retries=0).call(insist)

    with pytest.raises(AssertionError, match="`insist` #1 pauses") as failure:
        test()
    assert "ctx.sleep" not in str(failure.value)


def test_gathered_effects_and_undo_steps_have_the_lines_that_name_them():
    agent = Agent("trips")

    @agent.skill
    async def hotel() -> None: ...

    @agent.skill
    async def unbook() -> None: ...

    @agent.workflow(strict=True)
    async def trip(ctx: Context) -> None:
        ctx.compensate(charges.remove, "a")
        ctx.compensate(ctx.call, unbook)
        await asyncio.gather(ctx.step(charge, "a"), ctx.board.put("a", 1))
        await ctx.gather(ctx.step(charge, "b"), ctx.call(hotel))
        raise NoRetry("full")

    subject = explored(lambda mesh: mesh.client.submit(trip).outcome(), agents=agent, peers=1)
    lines = {
        (each.point.name, int(line.rpartition(":")[2]) - trip.__code__.co_firstlineno)
        for each, line in subject.explored.subject.run(Plan(1)).possible.items()
        if each.point.skill == "trip" and each.point.name
    }
    gathered = {("charge", 4), ("board.put", 4), ("charge", 5), ("hotel", 5)}
    assert lines == {("remove", 2), ("unbook", 3), *gathered}
