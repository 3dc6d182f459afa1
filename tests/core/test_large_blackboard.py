"""A large blackboard does not make Python's full garbage collections long."""

import gc

from tests.core.flight import Flight
from tests.core.large_states import fill_board, settle

KEYS = 500


def tracked_objects() -> int:
    for _ in range(3):  # Each collection stops tracking one level of nested containers.
        gc.collect()
    return len(gc.get_objects())


def test_the_collector_tracks_no_object_for_each_key(tmp_path):
    gc.freeze()  # Otherwise each collection also walks all that earlier tests have left.
    flight = Flight(tmp_path, limit=1)
    settle(flight)
    before = tracked_objects()
    fill_board(flight, keys=KEYS, size=10, together=1)
    assert tracked_objects() - before < 0.5 * KEYS
