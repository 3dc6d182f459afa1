"""What becomes of held reports when a peer stops leading one of its partitions."""

import pytest

from protocols.effects import Emit
from protocols.tasks.events import CacheHit, TaskLimited, TasksResumed, TasksTimed, Timing
from protocols.tasks.state.commit_outbox import CustodianOutbox


@pytest.mark.parametrize(
    "report",
    [
        lambda task: CacheHit(task, "work"),
        lambda task: TaskLimited(task, 5),
        lambda task: TasksResumed((task,)),
        lambda task: TasksTimed((Timing(task, "work@1", 1, 2, 0),)),
    ],
)
def test_a_report_about_another_partition_leaves_once_it_is_committed(report):
    outbox = CustodianOutbox(1, {})
    for partition, task in enumerate(("gone", "kept")):
        outbox.commit(partition, ())
        outbox.emit(report(task))
        outbox.end_step(0)
    outbox.lose(0, {"kept"}, 0)
    assert outbox.end_step(0) == ()
    outbox.committed(1, 1, 3, 0)
    assert outbox.end_step(0) == (Emit(report("kept")),)
