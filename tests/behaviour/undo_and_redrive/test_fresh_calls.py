"""Undo steps are found in a history in which each attempt has made a fresh call anew."""

import pytest

from mesh import Context
from tests.support.local_mesh.workflow_rig import do, effects, ended, local_mesh


@pytest.mark.parametrize("when", ["after the second call", "during the second call"])
def test_undo_steps_behind_a_fresh_call_run(agent, when):
    @agent.skill
    async def quote(ctx: Context) -> None:
        do("quote")
        await ctx.sleep(1)

    @agent.workflow(strict=True)
    async def order(ctx: Context) -> None:
        await ctx.options(fresh=True).call(quote)
        await ctx.step(do, "book")
        ctx.compensate(do, "unbook")
        await ctx.sleep(10)
        await ctx.receive("never")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(order)
        mesh.run_until(lambda: effects().count("quote") == 2)
        mesh.run(3 if when == "after the second call" else 0)
        run.cancel()
        assert not ended(mesh, run)["warnings"]
        assert effects() == ["quote", "book", "quote", "unbook"]
