"""A simulated peer has the labels of its agents."""

from mesh import Agent, Context
from tests.support.local_mesh.workflow_rig import local_mesh


def test_a_task_runs_at_the_peer_whose_agent_has_the_label(agent):
    @agent.skill
    def where(ctx: Context) -> list[str]:
        return [ctx.peer, *ctx.labels]

    hosts = {"peer-1": agent, "peer-2": [agent, Agent("card", labels="gpu")]}
    with local_mesh(hosts, peers=2) as mesh:
        client = mesh.client.options(requires="gpu")
        assert client.call(where) == ["peer-2", "gpu"]
        mesh.kill("peer-2")
        mesh.restart("peer-2")
        mesh.run(5)
        assert client.call(where) == ["peer-2", "gpu"]
