"""How many of a new mesh's peers become electors."""

import pytest

from mesh import Agent
from mesh.runtime.process import launcher
from mesh.storage.electorate import load_electorate
from mesh.testing import FalseVoter, LocalMesh
from protocols.identity import peer_of_text
from protocols.voting.electorate import electors_in


def test_only_the_wanted_number_of_first_peers_become_electors_and_only_once(tmp_path):
    for wanted in (2, 3):
        folder = launcher.prepare(tmp_path / ".mesh", 4, [], electors=wanted)
        first = [peer_of_text(entry.id) for entry in folder.peers()[:2]]
        assert list(electors_in(load_electorate(folder))) == first


@pytest.mark.parametrize(("peers", "wanted", "electors"), [(4, None, 4), (9, None, 7), (9, 8, 8)])
def test_a_new_mesh_has_at_most_seven_unless_more_are_asked_for(tmp_path, peers, wanted, electors):
    folder = launcher.prepare(tmp_path / ".mesh", peers, [], electors=wanted)
    assert len(electors_in(load_electorate(folder))) == electors


def test_a_simulated_mesh_has_seven_too_and_refuses_a_false_voter_that_is_none_of_them():
    liars = {"peer-8": FalseVoter("no")}
    with pytest.raises(ValueError, match=r"peer-8 is no elector.* peer-7, or raise electors="):
        LocalMesh(peers=8, agents=Agent("idle"), liars=liars)
    with LocalMesh(peers=8, agents=Agent("idle")) as mesh:
        assert len(mesh.client.ask("electorate")["electors"]) == 7
    with LocalMesh(peers=8, agents=Agent("idle"), liars=liars, electors=8) as mesh:
        assert len(mesh.client.ask("electorate")["electors"]) == 8
