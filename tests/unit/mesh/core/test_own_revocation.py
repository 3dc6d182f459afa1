"""A peer starts no work from the step in which it learns of its own revocation."""

import msgspec
import pytest

from protocols.gossip.events import PeerRevoked
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.commands import SubmitTasks, TaskSpec
from simulations.world.modelled_agents import Behaviour, ModelledSkill
from simulations.world.observations import JobHanded
from simulations.world.world import World

SKILL = ModelledSkill("work", 1, behaviour=Behaviour(duration_ms=50))


class Starts:
    """Records whether each job of one peer was started before or after its revocation."""

    hears = (PeerRevoked, JobHanded)

    def __init__(self):
        self.is_revoked = False
        self.before, self.after = [], []

    def event(self, world, peer, event):
        if isinstance(event, JobHanded):
            (self.after if self.is_revoked else self.before).append(event.task)
        elif event.peer == peer.peer:
            self.is_revoked = True

    def finish(self, world):
        """There is nothing more to check."""


def with_one_worker():
    starts = Starts()
    world = World(1, 3, checkers=(starts,))
    for peer in world.peers:
        peer.start((SKILL,) if peer is world.peers[0] else ())
    world.run(3 * SECOND_NS)
    return world, starts


def submit(world, peer, count, **options):
    spec = TaskSpec("work", msgspec.Raw(msgspec.msgpack.encode({"index": 1})), **options)
    command = SubmitTasks(0, (spec,) * count, is_local=True)
    return world.submit(peer, command, lambda request: None)


def test_a_revoked_peer_starts_none_of_the_jobs_that_it_has_queued():
    world, starts = with_one_worker()
    worker, other, _ = world.peers
    assert submit(world, worker, 20, strategy="direct", to=worker.peer) is None
    assert world.run_until(lambda: bool(starts.before), SECOND_NS, MILLISECOND_NS)
    assert world.revoke(other, worker)
    world.run(3 * SECOND_NS)
    assert starts.is_revoked
    assert starts.after == []


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_revoked_peer_refuses_submissions(is_restarted):
    world, _ = with_one_worker()
    worker, other, _ = world.peers
    assert world.revoke(other, worker)
    world.run(100 * MILLISECOND_NS)
    if is_restarted:
        worker.stop()
        worker.start()
    refusal = submit(world, worker, 1)
    assert refusal is not None
    assert refusal.kind == "Draining"
