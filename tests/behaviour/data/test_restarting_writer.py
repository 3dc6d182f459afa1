"""A peer restarts again and again while another is gone, and its writes still spread."""

import pytest

from mesh import Agent
from mesh.testing import LocalMesh
from protocols.blackboard.log import chains

agent = Agent("idle")


@agent.skill
def nothing() -> None: ...


@pytest.mark.parametrize("restarts", [12, pytest.param(2000, marks=pytest.mark.slow)])
def test_no_number_of_restarts_keeps_a_peers_writes_from_spreading(monkeypatch, restarts):
    if restarts < chains.GENERATIONS_LIMIT:
        monkeypatch.setattr(chains, "GENERATIONS_LIMIT", 4)
    with LocalMesh(peers=4, agents=agent, seed=1) as mesh:
        with mesh.connect("peer-4") as client:
            client.board.put("hello", 1)
        mesh.run(1)
        mesh.kill("peer-4")
        for number in range(restarts):
            mesh.kill("peer-3")
            mesh.restart("peer-3")
            with mesh.connect("peer-3") as client:
                client.board.put(f"restart/{number % 50}", number)
        mesh.run(20)
        last = range(max(0, restarts - 50), restarts)
        for peer in ("peer-1", "peer-2"):
            with mesh.connect(peer) as client:
                assert [client.board.get(f"restart/{it % 50}") for it in last] == list(last)
