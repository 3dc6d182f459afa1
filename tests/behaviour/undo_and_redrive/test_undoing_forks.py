"""Work that forks share is undone once, by the last run to stop, and never under a live one."""

import random
from collections import Counter

import pytest

from mesh import Agent, Context, Refused
from protocols.tasks.lifecycle import fork_groups
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.parameters import TaskParameters
from tests.support.local_mesh.agents import diary
from tests.support.local_mesh.tables import table_of_rules
from tests.support.local_mesh.workflow_rig import (
    do,
    do_if_repaired,
    do_slowly,
    effects,
    ended,
    local_mesh,
    repair,
    restart_all,
    result,
)
from tests.support.tasks.earlier_runs import runs_begin_in

agent = Agent("sagas")
NO_MEMORY = TaskParameters(resident_bytes=1, family_tasks=1, portion_tasks=2)


def book(what: str) -> str:
    """Return a booking that no other has."""
    return do(f"{what}{sum(each.startswith(what) for each in diary)}")


def unbook(booking: str) -> None:
    do(f"-{booking}")


@agent.skill(slots=4)
async def books(ctx: Context, what: str) -> str:
    return book(what)


@agent.workflow(strict=True, retries=0)
async def trip(ctx: Context) -> str:
    for what in "abc" if ctx.state is None else "":
        ctx.compensate(unbook, await ctx.step(book, what))
    if await ctx.receive("end") == "go_on":
        return ctx.go_on("again")
    return await ctx.step(do_if_repaired, "paid")


@agent.workflow(strict=True)
async def shaped(ctx: Context, shape: str) -> None:
    async def one(what: str) -> None:
        ctx.compensate(unbook, await ctx.call("books", what=what))

    async def ahead(what: str) -> None:
        ctx.compensate(unbook, what)
        await ctx.call("books", what=what)

    if shape == "map":
        for booking in await ctx.map("books", [{"what": "a"}, {"what": "b"}]):
            ctx.compensate(unbook, booking)
    elif shape == "gather":
        for booking in await ctx.gather(*[ctx.call("books", what=what) for what in "ab"]):
            ctx.compensate(unbook, booking)
    elif shape == "key":
        await ctx.now()
        ctx.compensate(unbook, await ctx.options(key="a").call("books", what="a"))
        await one("b")
    elif shape == "late":
        for booking in [await ctx.step(book, what) for what in "ab"]:
            ctx.compensate(unbook, booking)
    elif shape == "pause":
        booking = await ctx.step(book, "a")
        await ctx.sleep(1)
        ctx.compensate(unbook, booking)
        await one("b")
    elif shape == "slow":
        ctx.compensate(do_slowly, await ctx.step(book, "a"))
    else:
        await ctx.gather(*map(one if shape == "branches" else ahead, "ab"))
    await ctx.receive("end")


def ticket(what: str, order: str) -> dict[str, str]:
    return {"id": book(what), "order": order, "class": "a" if what == "b" else "z"}


def unbook_for(order: str, booking: str) -> None:
    unbook(booking)


@agent.workflow(strict=True)
async def registers(ctx: Context, how: str, order: str) -> None:
    async def in_branch() -> None:
        ctx.compensate(unbook, "a")

    first = await ctx.step(ticket, "a", order)
    if how == "at once":
        ctx.compensate(unbook, "a")
        await ctx.now()
    second = await ctx.options(name="b").step(ticket, "b", order)
    if how == "at once":
        ctx.compensate(unbook, "b")
    elif how == "late":
        ctx.compensate(unbook_for, order, "a")
    elif how == "in a branch":
        await ctx.gather(in_branch())
    elif how == "closures":
        ctx.compensate(lambda: unbook(first["id"]))
        ctx.compensate(lambda: unbook(second["id"]))
    elif how == "before a key":
        ctx.compensate(unbook, second["id"])
        await ctx.step(do, "logged")
        ctx.compensate(unbook, "k")
        await ctx.options(key="k").call("books", what="k")
    else:
        ctx.compensate(unbook_for, order, second["id"])
        await (ctx.sleep(1) if how == "after a pause" else ctx.step(do, "logged"))
        ctx.compensate(unbook, "a" if how == "after a pause" else first["id"])
    await ctx.receive("end")


@agent.workflow(strict=True)
async def registers_late(ctx: Context, undoes: list[str]) -> None:
    await ctx.step(book, "a")
    await ctx.options(name="b").step(do, "second")
    ctx.options(undoes=undoes[1]).compensate(unbook, "b")
    await ctx.options(name="c").call("books", what="c")
    ctx.options(undoes=undoes[0]).compensate(unbook, "a")
    ctx.options(undoes=undoes[2]).compensate(unbook, "c")
    await ctx.receive("end")


@agent.workflow(strict=True)
async def delegates(ctx: Context) -> None:
    ctx.compensate(unbook, "everything")
    await ctx.call("passes_on")


@agent.workflow(strict=True)
async def passes_on(ctx: Context) -> None:
    await ctx.call("trip")


@pytest.fixture
def mesh(peers):
    with local_mesh([agent], peers, tasks=NO_MEMORY) as made:
        yield made


def start(mesh, skill="trip", **inputs):
    task = mesh.client.submit(skill, **inputs).id
    mesh.run(3)
    return task


def fork(mesh, task, place):
    forked = mesh.client.fork(task, place)["task"]
    mesh.run(3)
    return forked


def undone():
    return [each[1:] for each in effects() if each.startswith("-")]


def cancel(mesh, task, **how):
    """Return what is undone because of this cancel."""
    before = len(undone())
    mesh.client.cancel(task, **how)
    ended(mesh, task)
    return undone()[before:]


def test_a_fork_keeps_the_shared_work_when_its_original_is_cancelled(mesh):
    original = start(mesh)
    forked = fork(mesh, original, "2")
    assert cancel(mesh, original) == ["c0", "b0"]
    (warning,) = ended(mesh, original)["warnings"]
    assert f"undo step 1 (unbook), because it shares that work with task {forked}" in warning
    restart_all(mesh)
    assert (cancel(mesh, forked), ended(mesh, forked)["warnings"]) == (["c1", "b1", "a0"], [])


@pytest.mark.parametrize("how", ["done before", "done", "erased", "go_on"])
def test_work_that_a_run_has_kept_for_good_is_never_undone(mesh, how):
    repair()
    original = start(mesh)
    forked = how != "done before" and fork(mesh, original, "3")
    mesh.client.send(original, "end", how)
    mesh.run(3)
    forked = forked or fork(mesh, original, "3")
    if how == "go_on":
        assert cancel(mesh, original) == []
    if how == "erased":
        mesh.client.erase(original)
        mesh.run(130)
    assert cancel(mesh, forked) == ["c1"]


@table_of_rules
@pytest.mark.parametrize(
    ("shape", "place"),
    [
        ("map", "1.2"),
        ("gather", "1.2.1"),
        ("branches", "1.2.1"),
        ("key", "2"),
        ("late", "2"),
        ("pause", "2"),
    ],
)
def test_each_run_undoes_its_own_work_however_it_registers_the_undo_steps(mesh, shape, place):
    original = start(mesh, "shaped", shape=shape)
    assert cancel(mesh, fork(mesh, original, place)) == ["b1"]
    assert sorted(cancel(mesh, original)) == ["a0", "b0"]


@table_of_rules
@pytest.mark.parametrize(
    ("how", "by_fork", "by_original", "is_in_doubt"),
    [
        ("at once", ["b"], ["b", "a"], False),
        ("closures", ["b1"], ["b0", "a0"], False),
        ("late", [], ["a"], True),
        ("in a branch", [], ["a"], True),
        ("after a pause", ["b1"], ["a", "b0"], True),
        ("out of order", ["b1"], ["a0", "b0"], True),
        ("before a key", ["b1"], ["k", "b0"], True),
    ],
)
def test_an_undo_step_that_may_be_for_shared_work_runs_once(
    mesh, how, by_fork, by_original, is_in_doubt
):
    original = start(mesh, "registers", how=how, order="o-1")
    forked = fork(mesh, original, ":b")
    assert (cancel(mesh, forked), cancel(mesh, original)) == (by_fork, by_original)
    assert ("undo it by hand" in ended(mesh, forked)["warnings"][0]) == is_in_doubt


@table_of_rules
@pytest.mark.parametrize(
    ("undoes", "place", "by_fork", "is_in_doubt"),
    [
        (["", "", ""], ":b", [], True),
        (["", "", ""], ":c", [], True),
        (["book", "b", "books"], ":b", ["c", "b"], False),
        (["book", "do", "c"], ":c", ["c"], False),
        (["book", "b", ""], ":c", ["c"], False),
        (["misspelt", "b", "c"], ":c", ["c"], True),
    ],
)
def test_an_undo_step_that_follows_later_work_never_runs_twice_and_can_name_its_step(
    mesh, undoes, place, by_fork, is_in_doubt
):
    original = start(mesh, "registers_late", undoes=undoes)
    forked = fork(mesh, original, place)
    assert (cancel(mesh, forked), cancel(mesh, original)) == (by_fork, ["c", "a", "b"])
    assert ("undo it by hand" in ended(mesh, forked)["warnings"][0]) == is_in_doubt


@pytest.mark.parametrize("skill", ["delegates", "passes_on"])
def test_the_fork_of_a_child_is_warned_of_undo_steps_above_it(mesh, skill):
    top = start(mesh, skill)
    (child,) = [each["task"] for each in mesh.client.tasks() if "trip" in each["skill"]]
    forked = fork(mesh, child, "3")
    for task in (forked, fork(mesh, forked, "2")):
        warnings = mesh.client.task(task)["warnings"]
        assert [top in each for each in warnings] == [True] * (skill == "delegates")
    cancel(mesh, top)
    ended(mesh, child)
    assert undone() == ["c0"] + ["everything"] * (skill == "delegates")


def test_an_undo_step_at_the_start_of_a_branch_belongs_to_its_first_step(mesh):
    original = start(mesh, "shaped", shape="ahead")
    assert cancel(mesh, fork(mesh, original, "1.2.1")) == ["b"]


def test_a_fork_that_joins_an_undone_child_is_warned_and_does_not_undo_it_again(mesh):
    original = start(mesh, "shaped", shape="key")
    cancel(mesh, original)
    forked = fork(mesh, original, "1")
    assert "may have undone that work" in mesh.client.task(forked)["warnings"][0]
    assert cancel(mesh, forked) == ["b1"]


def test_a_run_whose_undo_step_is_under_way_cannot_be_forked(mesh):
    original = start(mesh, "shaped", shape="slow")
    mesh.client.cancel(original)
    mesh.run(1)
    with pytest.raises(Refused, match="are due or have run"):
        fork(mesh, original, "2")


def test_a_fork_that_stops_before_its_first_attempt_still_undoes_the_work(mesh):
    caller = mesh.connect(
        token=mesh.client.tokens.create("ada", budget={"calls": 1}, skills="*").token
    )
    original = caller.submit("trip").id
    mesh.run(3)
    cancel(mesh, original, force=True)
    told = ended(mesh, fork(mesh, original, "4"))
    assert (told["error"]["kind"], undone()) == ("BudgetExceeded", ["c0", "b0", "a0"])


def test_a_failed_run_goes_on_only_while_its_work_is_not_undone(mesh):
    original = start(mesh)
    first, second = fork(mesh, original, "4"), fork(mesh, original, "4")
    for task in (original, first):
        mesh.client.send(task, "end")
        assert (ended(mesh, task)["state"], undone()) == ("failed", [])
    assert cancel(mesh, second) == ["c0", "b0", "a0"]
    for task in (original, first):
        assert second in mesh.client.redrive(task)["refused"][0]["reason"]
        with pytest.raises(Refused, match=second):
            fork(mesh, task, "2")


def test_a_redriven_run_holds_its_work_again(mesh):
    original = start(mesh)
    forked = fork(mesh, original, "4")
    mesh.client.send(original, "end")
    ended(mesh, original)
    repair()
    mesh.client.redrive(original)
    assert (cancel(mesh, forked), result(mesh, original)) == ([], "paid")


def test_undo_steps_that_a_forced_cancel_skipped_leave_out_what_a_fork_has_undone(mesh):
    original = start(mesh)
    forked = fork(mesh, original, "3")
    assert (cancel(mesh, original, force=True), cancel(mesh, forked)) == ([], ["c1", "b0", "a0"])
    mesh.client.redrive(original)
    ended(mesh, original)
    assert undone()[3:] == ["c0"]


@pytest.mark.parametrize("limit", ["MEMBERS_LIMIT", "SHARED_LIMIT"])
def test_a_group_is_limited_until_its_original_has_succeeded(mesh, monkeypatch, limit):
    monkeypatch.setattr(fork_groups, limit, 2)
    repair()
    original = start(mesh)
    fork(mesh, original, "3")
    with pytest.raises(Refused, match="inherited steps in all"):
        fork(mesh, original, "3")
    mesh.client.send(original, "end")
    ended(mesh, original)
    fork(mesh, original, "3")


def test_a_fork_that_was_stored_without_a_group_undoes_all_with_a_warning(monkeypatch):
    with local_mesh([agent]) as mesh:
        with runs_begin_in(8), monkeypatch.context() as earlier:
            earlier.setattr(ForkGroups, "plan", lambda *_: None)
            earlier.setattr(ForkGroups, "add", lambda *_: None)
            forked = fork(mesh, start(mesh), "3")
        assert cancel(mesh, forked) == ["c1", "b0", "a0"]
        assert "no record of what this fork shares" in mesh.client.task(forked)["warnings"][0]


@pytest.mark.sweep(3)
@pytest.mark.parametrize("seed", range(20))
def test_a_tree_of_forks_undoes_exactly_what_no_survivor_needs(seed):
    rng = random.Random(seed)
    with local_mesh([agent], 3, seed, tasks=NO_MEMORY) as mesh:
        runs = [start(mesh)]
        for _ in range(4):
            runs.append(fork(mesh, rng.choice(runs), rng.choice("1234")))
        bookings = {task: {step["value"] for step in mesh.client.steps(task)[:3]} for task in runs}
        stopped = rng.sample(runs, rng.randint(3, 5))
        leader, fault_at = mesh.client.task(runs[0])["custodian"], rng.choice(stopped)
        for task in stopped:
            while not mesh.client.cancel(task):
                mesh.run(1)
            if task == fault_at:
                mesh.kill(leader)
                mesh.restart(leader)
        recorded = Counter()
        for task in stopped:
            ended(mesh, task)
            undos = [step for step in mesh.client.steps(task) if step["role"] == "undo"]
            recorded.update(step["arguments"].strip('"') for step in undos)
        needed = {each for task in runs if task not in stopped for each in bookings[task]}
        expected = set().union(*bookings.values()) - needed
        assert (set(undone()), recorded) == (expected, Counter(expected))


@pytest.mark.parametrize("limit", [0, 1])
def test_a_run_is_warned_if_not_all_its_keyed_calls_are_compared(mesh, monkeypatch, limit):
    monkeypatch.setattr(fork_groups, "KEYED_LIMIT", limit)
    original = start(mesh, "shaped", shape="key")
    forked = fork(mesh, original, mesh.client.steps(original)[-1]["place"])
    cancel(mesh, original)
    assert ("were compared" in str(ended(mesh, original)["warnings"])) == (not limit)
    cancel(mesh, forked)
