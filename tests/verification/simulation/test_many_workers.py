"""Thirty peers with up to 1,000 workers, a tenth of which is replaced every minute.

Run it with `-s` to see the figures.
"""

import gc
import types
from collections import Counter

import pytest

from mesh.core.routing import MACHINE_OF
from protocols.machine import SECOND_NS
from simulations.clients.fleet import WorkerLoad
from simulations.clients.tasks import Load
from simulations.plan import draw
from simulations.run import Run
from simulations.scenario import Scenario
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

pytestmark = pytest.mark.slow


class Messages:
    hears = tuple(MACHINE_OF)

    def __init__(self):
        self.sent = Counter()

    def event(self, world, peer, event):
        self.sent[MACHINE_OF[type(event.message)]] += 1


def fleet_run(count, submissions, minutes):
    scenario = Scenario(
        name="fleet", peers=30, partition_count=16, duration_s=60 * minutes, ends_early=True,
        load=Load(submissions=0), workers=WorkerLoad(count=count, submissions=submissions),
    )  # fmt: skip
    return Run(draw(scenario, 1))


def messages_per_task(count):
    run, messages = fleet_run(count, 600, 2), Messages()
    run.world.after(4 * SECOND_NS, lambda: run.world.listen(messages))
    report = run.execute()
    assert report.states == {"done": report.tasks}
    assert report.tasks > 4000
    assert report.coverage["a worker is replaced"] >= count // 6
    lost = report.coverage.get("a worker is lost with its attempts", 0)
    print(count, report.tasks, lost, messages.sent.total() / report.tasks, messages.sent)
    return messages.sent.total() / report.tasks


def test_nothing_is_lost_and_more_workers_need_no_more_messages():
    assert messages_per_task(1000) <= 1.1 * messages_per_task(100)


def references_held(world):
    """Counts the references in everything that the peers' cores and fleets can reach."""
    outside = (type, types.ModuleType, types.FunctionType, World, SimulatedPeer)
    stack = [each for peer in world.peers for each in (peer.core, peer.workers.fleet)]
    seen, count = set(), 0
    while stack:
        each = stack.pop()
        if id(each) not in seen and not isinstance(each, outside):
            seen.add(id(each))
            stack += (referents := gc.get_referents(each))
            count += len(referents)
    return count


def test_replacing_workers_makes_nothing_grow():
    """No task is submitted, because ended tasks are kept for their retention."""

    def measure():
        stored = sum(len(record) for peer in world.peers for record in peer.core.snapshot())
        sizes.append((references_held(world), stored))

    run, sizes = fleet_run(1000, 0, 6), []
    world = run.world
    for minute in (3, 6):
        world.after(60 * minute * SECOND_NS, measure)
    run.execute()
    print(sizes)
    for before, after in zip(*sizes, strict=True):
        assert after <= 1.005 * before
