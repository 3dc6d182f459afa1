"""A handler whose simulated peer was killed is unwound, and not left to the garbage collector."""

from collections.abc import AsyncIterator

from mesh import Agent, Context
from mesh.agent import current_context
from mesh.testing import LocalMesh


def test_a_handler_that_yields_is_unwound_in_its_own_context():
    agent, unwound = Agent("teller"), []

    async def words(ctx):
        try:
            await ctx.sleep(3)
            yield "done"
        finally:
            try:
                await ctx.sleep(1)
            finally:
                unwound.append(current_context() is not None)

    @agent.skill
    async def tell(ctx: Context) -> AsyncIterator[str]:
        async for word in words(ctx):
            yield word

    with LocalMesh(agents=agent) as mesh:
        handle = mesh.client.submit("tell")
        mesh.run(1)
        mesh.kill(mesh.client.task(handle.id)["peer"])
        assert handle.result() == ["done"]
    assert unwound == [True, True]
