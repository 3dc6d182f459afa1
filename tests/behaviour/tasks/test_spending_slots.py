"""Reporting a cost does not lose a handler its slot to a task that would keep it for long."""

from mesh import Agent, Context
from mesh.testing import LocalMesh


def test_a_handler_keeps_its_slot_while_a_distant_leader_checks_its_cost():
    agent, seen = Agent("coder"), []

    @agent.skill(slots=1)
    async def code(ctx: Context) -> None:
        seen.append("begins")
        await ctx.sleep(5)
        await ctx.spend(usd=1)
        seen.append("ends")

    with LocalMesh(agents=[agent], peers=3, seed=1) as mesh:
        mesh.delay(0.15)
        caller = mesh.client.options(budget={"usd": 100}, to="peer-2")
        for task in [caller.submit(code) for _ in range(3)]:
            task.result()

    assert seen == ["begins", "ends"] * 3
