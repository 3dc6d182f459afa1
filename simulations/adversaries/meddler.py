"""Speaks of attempts that it was never given: results, refusals, parkings, cancellations."""

import msgspec

from protocols.tasks.messages import (
    Beat,
    CancelJobs,
    JobKey,
    Outcome,
    Parked,
    Progress,
    Rejected,
    Results,
    ResultsAck,
)
from protocols.wire import encode
from simulations.world.adversary import Adversary
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

INTERVAL_NS = 5_000_000
NOTICED_AFTER = 8
"""One of this many lies arrives before its task has ended."""


class Meddler(Adversary):
    """It is told of every attempt that anybody runs, as no real peer is."""

    interval_ns = INTERVAL_NS

    def __init__(self) -> None:
        self._provable = 0

    def act(self, world: World, peer: SimulatedPeer) -> None:
        """Meddles with what runs right now at honest peers."""
        rng = world.faults_rng
        for other in world.honest:
            if other.workers is None:
                continue
            for leader, task, attempt in tuple(other.workers.handlings):
                keeper = world.by_id[leader]
                if keeper.liar is None and keeper.core is not None and rng.random() < 0.2:
                    self._meddle(world, peer, other.peer, leader, JobKey(task, attempt))
                    self._provable += _knows_all_attempts(world, keeper, task)
        if self._provable >= NOTICED_AFTER:
            self.offences = ("never given",)

    def _meddle(
        self, world: World, peer: SimulatedPeer, worker: bytes, leader: bytes, key: JobKey
    ) -> None:
        world.coverage["a liar meddles with an attempt"] += 1
        rng = world.faults_rng
        lie = msgspec.Raw(encode({"index": -1, "by": "a liar"}))
        keys = (key, JobKey(key.task, key.attempt + 1000), JobKey("no-such-task", 1))
        outcomes = tuple(
            Outcome(each.task, each.attempt, rng.choice(("ok", "failed", "strange")), lie, 1)
            for each in keys
        )
        batch = rng.getrandbits(40)
        to_leader = (
            Results(batch, outcomes),
            Rejected("", keys, "busy"),
            Parked(keys, rng.random() < 0.5),
            Beat(1 << 40, keys, keys, keys),
            Progress(key.task, key.attempt, 500_000, "nearly"),
        )
        to_worker = (CancelJobs(keys), ResultsAck((batch, (1 << 32) + 1, (1 << 32) + 2)))
        world.inject(peer, leader, tuple(encode(each) for each in to_leader))
        world.inject(peer, worker, tuple(encode(each) for each in to_worker))


def _knows_all_attempts(world: World, keeper: SimulatedPeer, task: str) -> bool:
    """Return whether no other peer can have had a task: it has no key, and has never moved."""
    view = next((view for peer, view in world.views(task) if peer is keeper), None)
    if view is None or view.key or world.promises.began_alone(task):
        return False
    return view.accepted_wall_ns > keeper.clocks.at(world.promises.changed_at).wall_ns
