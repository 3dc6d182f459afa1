"""A cancelled task cancels the chains that it has posted, wherever it has posted them."""

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.agent import current_context
from mesh.runtime.local_server.data.board import BoardService
from mesh.runtime.local_server.data.chains import ChainService
from protocols.chains import posted_chains
from tests.support.local_mesh.token_mesh import TokenMesh


def poster():
    agent, shipped = Agent("shop"), []

    @agent.on("orders/")
    async def ship(ctx: Context, key: str, value: int) -> None:
        await ctx.sleep(value)
        await ctx.step(shipped.append, key)

    async def post(key: str, seconds: int = 60) -> None:
        await current_context().board.post({f"orders/{key}": seconds})

    @agent.workflow
    async def order(ctx: Context, how: str) -> None:
        if how == "undo":
            await ctx.compensate(post, "undo", 1)
        elif how == "step":
            await ctx.step(post, how)
        elif ctx.state is None:
            await post(how)
            if how == "go_on":
                return ctx.go_on(True)
        await ctx.receive("never")

    @agent.workflow
    async def many(ctx: Context, count: int, seconds: int) -> None:
        for number in range(count):
            await ctx.step(post, str(number), seconds)
            await ctx.sleep(2)

    return agent, shipped


@pytest.mark.parametrize("how", ["handler", "step", "go_on"])
def test_a_cancel_reaches_the_chain_also_after_a_restart(how):
    agent, shipped = poster()
    with TokenMesh(peers=1, agents=agent) as mesh:
        run = mesh.client.submit("order", how=how)
        mesh.run(2)
        assert mesh.client.board.get(f"orders/{how}") == 60
        mesh.kill("peer-1")
        mesh.restart("peer-1")
        mesh.run(10)
        run.cancel()
        mesh.run(100)
    assert shipped == []


@pytest.mark.parametrize(
    ("service", "method"), [(ChainService, "_announce"), (BoardService, "post")]
)
def test_a_cancel_reaches_a_chain_whose_post_has_not_returned(service, method, monkeypatch):
    agent, shipped = poster()
    original, delayed = getattr(service, method), []

    async def slowly(self, argument):
        delayed.append(argument)
        await self._waits.sleep(3)
        return await original(self, argument)

    monkeypatch.setattr(service, method, slowly)
    with TokenMesh(agents=agent) as mesh:
        run = mesh.client.submit("order", how="handler")
        mesh.run_until(lambda: delayed)
        run.cancel()
        mesh.run(100)
    assert shipped == []


def test_what_an_undo_step_posts_outlasts_its_task():
    agent, shipped = poster()
    with TokenMesh(peers=1, agents=agent) as mesh:
        run = mesh.client.submit("order", how="undo")
        mesh.run(2)
        run.cancel()
        mesh.run(20)
    assert shipped == ["orders/undo"]


def test_chains_at_rest_make_room_and_too_many_open_ones_are_refused(monkeypatch):
    monkeypatch.setattr(posted_chains, "KEPT_UNCHECKED", 1)
    monkeypatch.setattr(posted_chains, "UNRECORDED_LIMIT", 4)
    agent, shipped = poster()
    with TokenMesh(peers=1, agents=agent, dead_letters=["many"]) as mesh:
        mesh.client.call("many", count=8, seconds=0)
        assert len(shipped) == 8
        with pytest.raises(TaskFailed, match="has posted 4 chains"):
            mesh.client.call("many", count=8, seconds=600)
