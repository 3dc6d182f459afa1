"""What `mesh why` says of real workflows, in a mesh in virtual time."""

from collections.abc import AsyncIterator

import pytest

from mesh import Agent, Context, RetryAfter
from mesh.cli.tasks.why import task_lines
from mesh.testing import LocalMesh
from tests.support.web import travel

agent = Agent("shown")
tries = []


def charge() -> str:
    tries.append(None)
    if len(tries) == 1:
        raise RetryAfter(60)
    return "paid"


@agent.skill
async def spell(word: str) -> AsyncIterator[str]:
    for letter in word:
        yield letter


@agent.workflow(strict=True)
async def sundry(ctx: Context) -> None:
    await ctx.options(repeatable=False, retries=1).step(charge)
    async for _ in ctx.stream("spell", word="ab"):
        pass
    await ctx.first(ctx.ask("Hurry?"), ctx.sleep(60))
    await ctx.options(key="seat#p1").step(travel.book, "seat")


@agent.workflow(strict=True)
async def two_calls(ctx: Context) -> None:
    await ctx.receive("go")
    await ctx.gather(ctx.call("drifts", text="a"), ctx.call("stamp"))


consulate = Agent("consulate")


@consulate.skill
async def stamp(ctx: Context) -> None:
    await ctx.sleep(1)


@pytest.fixture
def mesh():
    with LocalMesh(peers=3, agents=[agent, travel.agent], seed=3) as made:
        yield made


def said(mesh, handle):
    return "\n".join(task_lines(mesh.client.why(handle.id)))


def suspended(mesh, handle):
    mesh.run_until(lambda: mesh.client.task(handle.id)["state"] == "waiting")
    return handle


def test_a_difference_in_a_replay_is_a_warning_at_every_peer_also_after_the_end(mesh):
    run = suspended(mesh, mesh.client.submit("drifts", text="seat"))
    quiet = mesh.client.submit("drifts", text="other")
    assert mesh.client.why(run.id)["warnings"] == []
    mesh.client.send(run.id, "go", "on")
    assert run.result() == "on"
    other = mesh.connect("peer-2")
    (warning,) = other.why(run.id)["warnings"]
    assert "seat 1" in warning
    assert "seat 2" in warning
    assert f"  warning: {warning}" in said(mesh, run)
    assert "warning" not in said(mesh, quiet)
    listed = other.ask("tasks", {"everywhere": True, "only": {"warned": True}})["tasks"]
    assert [(row["task"], row["warnings"]) for row in listed] == [(run.id, [warning])]


def test_a_run_says_that_it_is_running_its_undo_steps_and_how_it_will_end(mesh):
    run = suspended(mesh, mesh.client.submit("trip", undo="later"))
    story = mesh.client.why(run.id)
    assert (story["ends_as"], [step["place"] for step in story["journal"]]) == (None, ["1", "2"])
    mesh.client.send(run.id, "go", "no seats")
    mesh.run(30)
    lines = said(mesh, run)
    assert "is running its undo steps, and will then end as failed" in lines
    assert "waits for the next retry of unbook_later" in lines
    run.outcome()
    story = mesh.client.why(run.id)
    assert (story["state"], story["ends_as"], story["undo_left"]) == ("failed", None, True)
    assert "undo.1  undo step: unbook_later, failed with RetryAfter" in said(mesh, run)
    assert f"`mesh redrive {run.id}` runs them" in said(mesh, run)


def test_a_suspended_workflow_says_that_it_keeps_its_key_and_the_next_does_not(mesh):
    exclusive = mesh.client.options(exclusive="desk")
    first = suspended(mesh, exclusive.submit("drifts", text="a"))
    second = exclusive.submit("drifts", text="b")
    assert "is suspended, and keeps the exclusive key 'desk'" in said(mesh, first)
    assert "keeps the exclusive key" not in said(mesh, second)
    first.cancel()
    assert not mesh.client.task(first.id)["holds_key"]


def test_steps_that_the_mesh_adds_are_named_or_left_out(mesh):
    tries.clear()
    run = mesh.client.submit("sundry")
    mesh.run(90)
    assert "waits for an answer to: Hurry?, and 1 more" in said(mesh, run)
    run.result()
    journal = mesh.client.why(run.id)["journal"]
    assert {step["place"]: (step["role"], step["withdrawn"]) for step in journal} == {
        "1": (None, False),
        "1#r1": ("retry", False),
        "2": (None, False),
        "3.1.1": (None, True),
        "3.2.1": (None, False),
        "=seat#p1": (None, False),
    }
    lines = said(mesh, run)
    assert "1#r1  pause before a retry of charge, done" in lines
    assert "3.1.1  question: Hurry?, withdrawn" in lines
    assert "3.2.1  sleep, done" in lines


def test_a_task_and_any_call_of_a_workflow_say_that_nobody_hosts_their_skill():
    everywhere = [agent, travel.agent]
    hosted = {"peer-1": everywhere, "peer-2": everywhere, "peer-3": [consulate]}
    with LocalMesh(peers=3, agents=hosted, seed=3) as mesh:
        run = suspended(mesh, mesh.client.submit("two_calls"))
        plain = mesh.client.options(delay=30).submit("stamp")
        mesh.kill("peer-3")
        mesh.run(60)
        mesh.client.send(run.id, "go", None)
        mesh.run(30)
        assert "  waits for a peer that hosts stamp@1" in said(mesh, plain)
        assert "the call of stamp, which waits for a peer that hosts stamp@1" in said(mesh, run)
