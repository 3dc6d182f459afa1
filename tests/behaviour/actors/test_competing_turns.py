"""What one call of an actor does must not cost another call its event, result or memory."""

import pytest

from mesh import Context
from tests.behaviour.actors.desk import ending, said, waiting_turn
from tests.support.local_mesh.workflow_rig import answer, ended, local_mesh, restart_all


def test_a_delivery_is_not_interrupted_and_only_the_newest_call_waits_for_it(agent, desk):
    @agent.subscribe("paid", name="credits")
    @desk.handler
    async def credit(ctx: Context, user: str) -> None:
        await ctx.ask("Credit?")
        await ctx.memory.append("said", "credited")

    with local_mesh([agent]) as mesh:
        mesh.client.publish("paid", {"user": "ann"})
        mesh.run_until(mesh.questions)
        stale = mesh.client.submit("interrupt", user="ann", text="stale")
        mesh.client.submit("say", user="ann", text="queued")
        restart_all(mesh)
        newest = mesh.client.submit("interrupt", user="ann", text="newest")
        assert ending(mesh, stale) == ("cancelled", "Interrupted")
        answer(mesh, "Credit?", True)
        newest.result()
        assert said(mesh) == ["credited", "queued", "newest"]


def test_the_newest_of_a_burst_of_interrupting_calls_wins(agent, desk):
    with local_mesh([agent]) as mesh:
        waiting_turn(mesh, text="First?")
        burst = [{"user": "ann", "text": text} for text in "abc"]
        *stale, newest = mesh.client.submit_many("interrupt", burst)
        assert newest.result() == 2
        assert {ending(mesh, each) for each in stale} == {("cancelled", "Interrupted")}


def test_a_delivery_is_not_taken_by_steering(agent, steer):
    agent.subscribe("said", name="listener")(steer)
    with local_mesh([agent]) as mesh:
        first = waiting_turn(mesh, steer)
        mesh.client.publish("said", {"user": "ann"})
        mesh.run(1)
        answer(mesh, "Read?", True)
        answer(mesh, "End?", True)
        assert first.result() == []


@pytest.mark.parametrize("caller", ["steer", "relay"])
@pytest.mark.parametrize("then", ["answer", "give up", "cancel"])
def test_a_turn_goes_on_while_a_call_that_it_has_read_is_wanted(agent, steer, caller, then):
    @agent.workflow
    async def relay(ctx: Context, user: str) -> list[int]:
        return await ctx.call(steer, user=user)

    with local_mesh([agent]) as mesh:
        first = mesh.client.submit(caller, user="ann")
        mesh.run_until(mesh.questions)
        turn = mesh.client.handle(mesh.questions()[0]["task"])
        second, third = mesh.client.submit_many(steer, [{"user": "ann"}] * 2)
        answer(mesh, "Read?", True)
        mesh.run(1)
        first.give_up()
        second.give_up()
        mesh.run(1)
        restart_all(mesh)
        assert mesh.client.task(third.id)["state"] == "waiting"
        if then == "answer":
            answer(mesh, "End?", True)
            assert third.result() == [0, 0]
        else:
            (turn.cancel if then == "cancel" else third.give_up)()
            assert ending(mesh, turn) == ending(mesh, third) == ("cancelled", "Cancelled")


@pytest.mark.parametrize("is_back", [False, True])
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_an_undo_step_never_pops_the_item_of_another_turn(agent, desk, is_overtaken, is_back):
    @desk.handler(strict=True)
    async def refund(ctx: Context, user: str) -> None:
        await ctx.memory.append("said", "before")
        ctx.compensate(ctx.memory.pop, "said")
        async with ctx.actor.released():
            await ctx.ask("Refund?")
        await ctx.memory.append("said", "after")
        ctx.compensate(ctx.memory.pop, "said")
        await ctx.ask("Sure?")

    with local_mesh([agent]) as mesh:
        run = waiting_turn(mesh, refund)
        if is_overtaken:
            mesh.client.call("say", user="ann", text="other")
        if is_back:
            answer(mesh, "Refund?", True)
            mesh.run(1)
        restart_all(mesh)
        run.cancel()
        assert ("had released the key" in ended(mesh, run)["error"]["message"]) == is_overtaken
        assert said(mesh) == (["before", "other"] if is_overtaken else [])
