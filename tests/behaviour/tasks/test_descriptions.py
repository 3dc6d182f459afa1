"""Peers whose code differs only in docstrings host the same skill together."""

import msgspec

from mesh import Agent
from mesh.testing import LocalMesh


def agent_with(docstring):
    agent = Agent("shop")
    order = msgspec.defstruct("Order", [("item", str)], namespace={"__doc__": docstring})

    @agent.skill
    def confirm(wanted: order) -> order:
        return wanted

    return agent


def test_every_peer_can_call_both_the_old_and_the_new_code():
    agents = {"peer-1": [agent_with("Old.")], "peer-2": [agent_with("New.")]}
    with LocalMesh(agents=agents) as mesh:
        for client in map(mesh.connect, (*agents, "peer-3")):
            for host in agents:
                task = client.options(to=host).submit("confirm", wanted={"item": "tea"})
                assert task.result() == {"item": "tea"}
