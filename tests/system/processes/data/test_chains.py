"""Chains in an embedded mesh, and from the command line."""

import asyncio

import mesh
from mesh import Agent, Context
from tests.support.releases.release import at_hand, mesh_folder

PATIENCE_S = 60
SOURCE = """
from mesh import Agent, Context, NoRetry

agent = Agent("desk")

@agent.on("forms/")
async def approve(ctx: Context, value: int) -> None:
    if not value:
        raise NoRetry("it is empty")
    await ctx.ask("May I?")
"""


def test_an_async_client_of_an_embedded_mesh_watches_a_join(tmp_path):
    agent = Agent("joiner")

    @agent.on("docs/")
    async def study(ctx: Context) -> None:
        await (await ctx.board.post({"parts/1": 1})).wait()
        await ctx.board.put("summaries/1", await ctx.board.get("notes/1"))

    @agent.on("parts/")
    async def note(ctx: Context, value: int) -> None:
        await ctx.board.put("notes/1", await ctx.call(add_one, value=value))

    @agent.skill
    def add_one(ctx: Context, value: int) -> int:
        return value + len(ctx.board_sync.post({"logs/1": value}).wait().written)

    async def main():
        async with asyncio.timeout(PATIENCE_S), mesh.embedded(agent, dir=tmp_path) as client:
            chain = await client.board.post({"docs/1": "text"})
            *_, last = [each async for each in client.chain(chain.id).watch()]
            return last.state, last.tasks, await client.board.get("summaries/1")

    assert asyncio.run(main()) == ("done", 3, 2)


def test_the_commands_say_what_a_chain_waits_for_and_how_it_ended():
    with mesh_folder() as folder:
        (folder / "desk.py").write_text(SOURCE)
        run = at_hand(folder).mesh
        run("up", "-n", "1", "--agents", "desk.py", "--detach")
        [failed] = run("board", "post", "forms/0:=0", "--wait", expect=1).rows
        assert [each["key"] for each in failed["failed"]] == ["forms/0"]
        [posted] = run("board", "post", "forms/1:=1").rows
        late = run("chain", "wait", posted["chain"], "--timeout", "3s", expect=4)
        assert [each["name"] for each in late.rows[0]["pending"]] == ["approve"]
        assert run("chain", "cancel", posted["chain"]).rows[0]["state"] == "cancelled"
        assert "not the id of a chain" in run("chain", "show", "forms/1", expect=2).err
