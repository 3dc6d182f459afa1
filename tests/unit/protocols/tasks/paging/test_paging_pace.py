"""One input causes many steps, but moves few tasks, so that the peer's other work goes on."""

import pytest

from protocols.machine import MILLISECOND_NS
from protocols.tasks.commands import CancelTasks
from protocols.tasks.paging import pager
from protocols.tasks.paging.loading import Loader
from tests.support.tasks.mesh import Mesh
from tests.support.tasks.paged import is_paged_out, little_memory
from tests.support.tasks.queued_children import call, drain, mesh

FAN_OUT = 20


@pytest.fixture
def moves(monkeypatch):
    """How many fan-outs each input has paged in or out, at a scale where 20 children are many."""
    for name, value in (("WAKING_LIMIT", 4), ("TASKS_PER_STEP", 4), ("AHEAD_PER_WAKE", 2)):
        monkeypatch.setattr(pager, name, value)
    monkeypatch.setattr(pager, "MOVES_PER_WAKE", 8)
    counts = [0]

    def watch(owner, name, note):
        method = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *all_: note(*all_) or method(*all_))

    def count(tasks):
        counts[-1] += len(tasks) > FAN_OUT

    watch(Loader, "restore", lambda _, _partition, tasks, *_rest: count(tasks))
    watch(pager.Pager, "_page_out", lambda _, family, *_rest: count(family))
    watch(Mesh, "_step_of", lambda *_: counts.append(0))
    return counts


def test_one_input_moves_one_fan_out(moves):
    made = mesh(little_memory(resident_tasks=4, page_out_ns=100 * MILLISECOND_NS))
    first, _ = call(made, *[{}] * 4)
    stored, children = call(made, *[{}] * FAN_OUT)
    made.run()
    assert is_paged_out(made, stored)
    resting = [call(made, *[{}] * FAN_OUT) for _ in range(4)]
    assert not any(is_paged_out(made, flow) for flow, _ in resting)
    # The leader finds at the same moment that a window is empty, and that all rests are over.
    made.pause("a", is_noticed=False)
    made.send("w", CancelTasks, first)
    made.run(600 * MILLISECOND_NS)
    made.resume("a")
    made.run()
    assert all(is_paged_out(made, flow) for flow, _ in resting)
    assert not is_paged_out(made, stored)
    children += [child for _, theirs in resting for child in theirs]
    assert drain(made, children) == list(range(5 * FAN_OUT))
    assert max(moves) == 1
