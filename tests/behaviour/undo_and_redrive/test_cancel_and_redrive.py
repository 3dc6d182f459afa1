"""What a client can say about cancelling and redriving workflows, and what it hears back."""

import pytest

from mesh import Agent, Context, NoRetry, StepFailed
from mesh.local.escalating import Escalate, Put, task_of
from mesh.testing import LocalMesh


@pytest.fixture
def effects():
    return []


@pytest.fixture
def agent(effects):
    agent = Agent("travel")

    async def note(what: str) -> None:
        effects.append(what)

    async def charge() -> str:
        if "repaired" not in effects:
            raise NoRetry("the bank is closed")
        return "charged"

    @agent.workflow
    async def trip(ctx: Context) -> str:
        await ctx.step(note, "book")
        ctx.compensate(note, "unbook")
        if await ctx.receive("go") == "fail":
            raise NoRetry("no seats")
        return "flown"

    @agent.workflow
    async def pay(ctx: Context) -> str:
        await ctx.step(note, "invoice")
        try:
            return await ctx.step(charge)
        except StepFailed as error:
            raise NoRetry("it cannot be paid") from error

    return agent


@pytest.fixture
def mesh(agent):
    with LocalMesh(agents=agent, seed=1) as mesh:
        yield mesh


@pytest.mark.parametrize("home", ["peer-1", "peer-2"])
def test_a_cancel_says_that_the_undo_steps_are_still_to_run(mesh, effects, home):
    trip = mesh.client.submit("trip")
    mesh.run(10)
    assert mesh.connect(home).cancel(trip.id) == "compensating"
    assert trip.outcome().state == "cancelled"
    assert effects == ["book", "unbook"]
    assert trip.cancel() == "cancelled"


@pytest.mark.parametrize("home", ["peer-1", "peer-2"])
def test_a_forced_cancel_skips_the_undo_steps(mesh, effects, home):
    trip = mesh.client.submit("trip")
    mesh.run(10)
    assert mesh.connect(home).handle(trip.id).cancel(force=True) == "cancelled"
    mesh.run(10)
    assert effects == ["book"]


def test_a_workflow_that_is_left_at_the_end_of_a_test_is_cancelled_and_undone(agent, effects):
    with LocalMesh(agents=agent, seed=1) as mesh:
        mesh.client.submit("trip")
    assert effects == ["book", "unbook"]


def test_undo_steps_that_are_due_at_the_end_of_a_test_run(agent, effects):
    with LocalMesh(agents=agent, seed=1) as mesh:
        trip = mesh.client.submit("trip")
        mesh.run(10)
        trip.cancel()
    assert effects == ["book", "unbook"]


def test_a_failed_workflow_is_redriven_by_its_id_or_with_failed(mesh, effects):
    first, second = mesh.client.submit("pay"), mesh.client.submit("pay")
    assert [first.outcome().state, second.outcome().state] == ["failed", "failed"]
    effects.append("repaired")
    other = mesh.connect("peer-2")
    assert other.redrive(skill="pay")["redriven"] == []
    assert other.redrive(first.id)["redriven"] == [first.id]
    assert other.redrive(skill="pay", failed=True)["redriven"] == [second.id]
    assert [other.handle(each.id).result() for each in (first, second)] == ["charged"] * 2
    assert effects.count("invoice") == 2


def test_a_refused_redrive_says_why(mesh):
    trip = mesh.client.submit("trip")
    mesh.client.send(trip.id, "go", "fail")
    assert trip.outcome().state == "failed"
    [refusal] = mesh.connect("peer-2").redrive(trip.id)["refused"]
    assert "its undo steps have run" in refusal["reason"]


@pytest.mark.parametrize(("timeout", "timeout_ms"), [(None, 0), (0, 1), (2, 2000)])
def test_people_are_waited_for_without_end_only_where_no_timeout_is_given(timeout, timeout_ms):
    question = Put("Which?", (), {}, {})
    assert task_of(question, Escalate(timeout=timeout))["timeout_ms"] == timeout_ms


def test_a_redrive_after_a_forced_cancel_finds_undo_steps_behind_an_open_child(agent, effects):
    @agent.skill
    async def slow(ctx: Context) -> None:
        await ctx.sleep(50)

    @agent.workflow
    async def saga(ctx: Context) -> None:
        child = await ctx.submit(slow)
        await ctx.step(effects.append, "book")
        ctx.compensate(effects.append, "unbook")
        await child

    with LocalMesh(peers=1, agents=agent) as mesh:
        run = mesh.client.submit(saga)
        mesh.run(3)
        run.cancel(force=True)
        assert mesh.client.redrive(run.id)["redriven"] == [run.id]
        mesh.run(5)
        assert effects == ["book", "unbook"]
        assert mesh.client.task(run.id)["warnings"] == []
