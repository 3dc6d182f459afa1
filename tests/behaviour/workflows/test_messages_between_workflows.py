"""`ctx.send` delivers each message once, whatever happens to the sender."""

from typing import Any

import pytest

from mesh.agent import Agent, Context, Refused, Unanswered
from tests.support.local_mesh.workflow_rig import (
    do_if_repaired,
    ended,
    local_mesh,
    repair,
    restart_all,
    result,
)


@pytest.fixture(autouse=True)
def _an_inbox(agent: Agent) -> None:
    @agent.workflow(strict=True)
    async def inbox(ctx: Context) -> list[Any]:
        await ctx.receive("go")
        got = []
        try:
            while True:
                got.append(await ctx.receive("news", timeout=0))
        except Unanswered:
            return got


def received(mesh, inbox) -> list[Any]:
    mesh.client.send(inbox.id, "go")
    return result(mesh, inbox)


def test_equal_messages_of_different_steps_runs_and_generations_all_arrive(agent) -> None:
    @agent.workflow(strict=True)
    async def sender(ctx: Context, to: str) -> Any:
        await ctx.send(to, "news", 1)
        await ctx.sleep(10)
        await ctx.gather(ctx.send(to, "news", 1), ctx.options(name="n").send(to, "news", 1))
        await ctx.sleep(10)
        return ctx.state or ctx.go_on("again")

    with local_mesh(agent) as mesh:
        inbox = mesh.client.submit("inbox")
        for _ in range(2):
            mesh.client.call(sender, to=inbox.id)
        assert received(mesh, inbox) == [1] * 12


@pytest.mark.parametrize("delay_ms", [0, 1, 2, 3, 5, 8, 13, 21])
def test_messages_arrive_once_and_in_order_when_the_sender_crashes(agent, delay_ms) -> None:
    @agent.workflow(strict=True)
    async def sender(ctx: Context, to: str) -> None:
        for number in range(8):
            await ctx.send(to, "news", number)

    with local_mesh(agent, peers=3) as mesh:
        inbox = mesh.client.submit("inbox")
        run = mesh.client.options(to="peer-3", strategy="direct").submit(sender, to=inbox.id)
        mesh.run(delay_ms / 1000)
        mesh.kill("peer-3")
        mesh.restart("peer-3")
        result(mesh, run)
        assert received(mesh, inbox) == list(range(8))


@pytest.mark.parametrize("away_s", [5, 120])
def test_a_message_waits_while_the_peers_of_its_receiver_are_away(agent, away_s) -> None:
    @agent.workflow(strict=True)
    async def sender(ctx: Context, to: str) -> None:
        await ctx.send(to, "news", 1)

    with local_mesh(agent, peers=2) as mesh:
        inbox = mesh.connect("peer-2").submit("inbox")
        mesh.run(1)
        mesh.kill("peer-2")
        run = mesh.client.submit(sender, to=inbox.id)
        mesh.run(away_s)
        mesh.restart("peer-2")
        result(mesh, run)
        mesh.run(10)
        assert received(mesh, inbox) == [1]


def test_a_redrive_does_not_send_a_message_again(agent) -> None:
    @agent.workflow(strict=True)
    async def sender(ctx: Context, to: str) -> None:
        await ctx.send(to, "news", 1)
        await ctx.step(do_if_repaired, "check")
        await ctx.send(to, "news", 2)

    with local_mesh(agent) as mesh:
        inbox = mesh.client.submit("inbox")
        run = mesh.client.submit(sender, to=inbox.id)
        ended(mesh, run)
        repair()
        mesh.client.redrive(run.id)
        result(mesh, run)
        assert received(mesh, inbox) == [1, 2]


def test_a_key_makes_one_message_of_those_of_several_runs(agent) -> None:
    @agent.workflow(strict=True)
    async def sender(ctx: Context, to: str, value: int) -> str:
        try:
            await ctx.options(key="paid").send(to, "news", value)
        except Refused as refused:
            return refused.kind
        return "sent"

    with local_mesh(agent) as mesh:
        inbox = mesh.client.submit("inbox")
        ends = [mesh.client.call(sender, to=inbox.id, value=value) for value in (1, 1, 2)]
        assert ends == ["sent", "sent", "KeyConflict"]
        assert received(mesh, inbox) == [1]


def test_two_messages_that_one_step_sends_both_arrive(agent) -> None:
    @agent.workflow(strict=True, retries=0)
    async def sender(ctx: Context, to: str) -> None:
        async def both() -> None:
            await ctx.send(to, "news", 1)
            await ctx.send(to, "news", 2)

        await ctx.step(both)

    with local_mesh(agent) as mesh:
        inbox = mesh.client.submit("inbox")
        told = ended(mesh, mesh.client.submit(sender, to=inbox.id))
        got = received(mesh, inbox)
        assert got == [1, 2] or (got == [] and "InStep" in told["error"]["message"])


def test_a_message_to_a_run_that_has_ended_is_refused(agent) -> None:
    @agent.workflow(strict=True)
    async def sender(ctx: Context, to: str) -> str:
        try:
            await ctx.send(to, "news")
        except Refused as refused:
            await ctx.sleep(10)
            return refused.kind
        return "sent"

    with local_mesh(agent) as mesh:
        inbox = mesh.client.submit("inbox")
        received(mesh, inbox)
        assert mesh.client.call(sender, to=inbox.id) == "Ended"


@pytest.mark.parametrize("end", ["done", "failed"])
def test_repeating_the_message_that_ended_a_run_is_no_error(agent, end) -> None:
    @agent.workflow(retries=0)
    async def flow(ctx: Context) -> None:
        assert await ctx.receive("end") == "done"

    with local_mesh(agent) as mesh:
        run, once = mesh.client.submit(flow), mesh.client.options(key="last")
        once.send(run.id, "end", end)
        assert ended(mesh, run)["state"] == end
        restart_all(mesh)
        once.send(run.id, "end", end)
        with pytest.raises(Refused, match="KeyConflict"):
            once.send(run.id, "end", "something else")


def test_a_workflow_can_message_itself_its_child_and_its_parent(agent) -> None:
    @agent.workflow(strict=True)
    async def child(ctx: Context) -> None:
        await ctx.send(ctx.parent, "pong", await ctx.receive("ping") + 1)

    @agent.workflow(strict=True)
    async def parent(ctx: Context) -> int:
        await ctx.send(ctx.task, "start", 1)
        handle = await ctx.submit(child)
        await ctx.send(handle.id, "ping", await ctx.receive("start") + 1)
        return await ctx.receive("pong")

    with local_mesh(agent, peers=3) as mesh:
        assert mesh.client.call(parent) == 3
