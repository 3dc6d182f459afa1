"""A peer that was out of touch learns what is paused before it starts its own tasks."""

import pytest

from mesh import TaskFailed
from mesh.core.settings import CoreSettings
from protocols.gossip.parameters import GossipParameters
from protocols.tasks.messages import PausesTold
from protocols.tasks.operations.pause import ALONE_NS, UNANSWERED_NS
from protocols.tasks.tasks import Tasks
from tests.behaviour.queue.depot import agent, started
from tests.support.local_mesh.token_mesh import TokenMesh

RING = CoreSettings(gossip=GossipParameters(rings=1))


def assert_stays_paused(mesh, peer):
    with pytest.raises(TaskFailed, match="while the skill pack was paused"):
        mesh.connect(peer).options(deadline=8).call("pack", n=1)
    assert not started


@pytest.fixture(params=[3, 8])
def mesh(request):
    """Three peers are all neighbours, and eight stand on one ring."""
    started.clear()
    with TokenMesh(peers=request.param, agents=agent, settings=RING) as mesh:
        mesh.run(2)
        mesh.connect(mesh.peers[-1]).call("pack", n=0)
        started.clear()
        yield mesh


def test_a_peer_that_was_down_runs_nothing_that_was_paused_meanwhile(mesh):
    last = mesh.peers[-1]
    mesh.kill(last)
    mesh.run(5)
    assert mesh.client.pause(skill="pack")["missing_peers"] == [last]
    mesh.restart(last)
    assert_stays_paused(mesh, last)


def test_peers_that_were_down_together_do_not_reassure_each_other():
    started.clear()
    with TokenMesh(peers=5, agents=agent) as mesh:
        down, others = mesh.peers[3:], mesh.peers[:3]
        for peer in down:
            mesh.kill(peer)
            mesh.run(70)  # Its replicas are replaced.
        assert mesh.client.pause(skill="pack")["missing_peers"] == down
        mesh.partition(down, others)
        for peer in down:
            mesh.restart(peer)
        gives_up = mesh.now + UNANSWERED_NS / 1e9
        mesh.connect(down[0]).submit("pack", n=1)
        mesh.run(gives_up - mesh.now - 0.1)
        assert not started
        mesh.run(1)
        assert started == [1]  # A minority that stays cut off has to go on.


def test_a_peer_that_was_frozen_runs_nothing_that_was_paused_meanwhile(mesh):
    last = mesh.peers[-1]
    client, thaws = mesh.connect(last).options(deadline=20), mesh.now + 12
    mesh.pause(last, 12)
    mesh.partition([last], mesh.peers[:-1])
    mesh.run(5)
    assert mesh.client.pause(skill="pack")["missing_peers"] == [last]
    mesh.run(thaws - mesh.now - 0.001)
    mesh.heal()
    with pytest.raises(TaskFailed):
        client.call("pack", n=1)
    assert not started


def test_the_first_call_after_a_restart_waits_only_for_a_neighbours_answer(mesh):
    last = mesh.peers[-1]
    mesh.kill(last)
    mesh.restart(last)
    began = mesh.now
    assert mesh.connect(last).options(to=last).call("pack", n=1) == 1
    assert mesh.now - began < 0.6


def test_a_peer_that_restarts_alone_goes_on_after_a_short_wait(mesh):
    for peer in mesh.peers:
        mesh.kill(peer)
    mesh.restart("peer-2")
    began = mesh.now
    assert mesh.connect("peer-2").call("pack", n=1) == 1
    assert mesh.now - began < ALONE_NS / 1e9 + 0.2


def test_a_member_that_comes_up_gets_the_table_from_its_neighbours_only(monkeypatch):
    told, receive = set(), Tasks.receive

    def noted(self, link, author, message, now):
        if isinstance(message, PausesTold):
            told.add((link, self))
        return receive(self, link, author, message, now)

    monkeypatch.setattr(Tasks, "receive", noted)
    with TokenMesh(peers=12, agents=agent, settings=RING) as mesh:
        assert not mesh.client.pause(skill="pack")["missing_peers"]
        for name in mesh.peers[-3:]:
            mesh.kill(name)
            mesh.run(15)
            told.clear()
            mesh.restart(name)
            mesh.run(15)
            core = mesh.peer(name).core
            senders = {link for link, receiver in told if receiver is core.tasks}
            assert set(core.gossip.overlay.neighbours()) <= senders
            assert len(senders) <= 3  # Its first contact is a neighbour until it knows the others.
