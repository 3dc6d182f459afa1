"""A query that meets damaged rows fails, and has the replicas compared."""

import contextlib
from functools import partial

import pytest

from protocols.errors import StorageCorrupt
from protocols.machine import SECOND_NS
from protocols.partitions.events import ReplicasCompared
from protocols.tasks.rows import tables
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.listing import listed
from tests.support.tasks.mesh import spec
from tests.support.tasks.paged import little_memory


def damage(store, task, monkeypatch):
    """Have reads of a task fail. Outside an inspection, that would stop a real peer."""
    depth = []

    @contextlib.contextmanager
    def inspecting():
        depth.append(None)
        try:
            yield
        finally:
            depth.pop()

    def read(sound, space, key, *rest):
        if key.startswith(tables.prefix_of(task)):
            assert depth, "the peer stops"
            raise StorageCorrupt("a row has a wrong checksum")
        return sound(space, key, *rest)

    monkeypatch.setattr(store, "inspecting", inspecting, raising=False)
    for name in ("get", "scan"):
        monkeypatch.setattr(store, name, partial(read, getattr(store, name)))


def test_a_list_that_meets_damage_names_the_partition_and_starts_a_comparison():
    made = founded(parameters=little_memory())
    tasks = made.submit("w", *[spec(key=key) for key in "abc"])
    made.run(5 * SECOND_NS)
    leader = made.leader()
    with pytest.MonkeyPatch.context() as patch:
        damage(leader.store, tasks[0], patch)
        patch.setattr(leader.tasks, "check", lambda: None)  # The rig's own check reads all rows.
        told = made.listed("w")
    assert (told.views, told.unavailable) == ((), (0,))
    assert leader.seen(ReplicasCompared)
    assert {view.task for view in listed(made, "w").views} == set(tasks)
