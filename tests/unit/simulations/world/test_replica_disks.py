"""What the checkers read from the disks of a simulated mesh."""

from mesh.agent import Agent, Context
from simulations.world.replica_disks import has_committed_undo
from tests.support.local_mesh.workflow_rig import DAY_S, local_mesh


def test_the_disks_show_when_the_undo_steps_of_a_workflow_are_due():
    agent = Agent("trips")

    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(ctx.sleep, DAY_S)
        await ctx.receive("go")

    with local_mesh(agent) as mesh:
        peers = mesh._world.peers  # noqa: SLF001
        run = mesh.client.submit(trip)
        mesh.run(5)
        assert not has_committed_undo(peers, run.id)
        run.cancel()
        mesh.run(5)
        assert has_committed_undo(peers, run.id)
