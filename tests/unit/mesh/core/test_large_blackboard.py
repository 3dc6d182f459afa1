"""A large blackboard is not in a core's memory, and makes no garbage collection long."""

import gc
from types import FunctionType, ModuleType

from mesh.core.image import freeze, state_digest
from simulations.reexecute import reexecute
from simulations.world.store import SimulatedStore
from tests.support.core.flight import Flight
from tests.support.core.large_states import fill_board, settle

KEYS = 500
SHARED = (type, ModuleType, FunctionType)
"""These lead to the rest of the process, where other tests' threads may be making objects."""


def tracked_objects(root: object) -> int:
    """Count the objects that `root` holds and that a full collection visits."""
    for _ in range(3):  # Each collection stops tracking one level of nested containers.
        gc.collect()
    found, unvisited = {id(root): root}, [root]
    while unvisited:
        for each in gc.get_referents(unvisited.pop()):
            if id(each) not in found and not isinstance(each, SHARED):
                found[id(each)] = each
                unvisited.append(each)
    return sum(map(gc.is_tracked, found.values()))


def test_the_collector_tracks_no_object_for_each_key(tmp_path):
    gc.freeze()  # Otherwise each collection also walks all that earlier tests have left.
    flight = Flight(tmp_path, limit=1)
    settle(flight)
    before = tracked_objects(flight.inner)
    fill_board(flight, keys=KEYS, size=10, together=1)
    assert tracked_objects(flight.inner) - before < 0.1 * KEYS


def test_images_and_snapshots_leave_the_entries_out_and_the_recording_replays(tmp_path):
    flight = Flight(tmp_path, board=SimulatedStore())
    for _ in range(2):
        fill_board(flight, keys=KEYS, size=4000)
        settle(flight)
        settle(flight)
        assert len(flight.inner.board.scan("s/", 0)) == KEYS
    image = []
    freeze(flight.inner, image.append)
    assert sum(map(len, [*image, *flight.inner.snapshot()])) < KEYS * 400
    flight.core.close(in_order=True)
    replayed = reexecute(tmp_path)
    assert (replayed.ending, replayed.state) == ("closed", state_digest(flight.inner))
