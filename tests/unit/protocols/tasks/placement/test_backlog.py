"""A queue that is longer than memory is served in the order in which a short one would be."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.bounds import Terms
from protocols.tasks.parameters import TaskParameters
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import echo, hanging, peer_id, skill, spec
from tests.support.tasks.paged import in_memory, is_paged_out, little_memory

ONE_SLOT = ((skill(), 1),)


def mesh(parameters=None, **fields):
    parameters = parameters or little_memory(resident_tasks=4)
    return founded(echo(100 * MILLISECOND_NS), hosted=ONE_SLOT, parameters=parameters, **fields)


def order_of_starts(made, tasks):
    made.run_until(lambda: all(map(made.starts, tasks)), 60 * SECOND_NS)
    return [tasks.index(job.task) for job in made["w"].started]


def test_tasks_of_several_partitions_start_in_the_order_of_their_submission():
    made = mesh(partitions=3)
    tasks = [made.submit("a", spec(key=f"k{number}"))[0] for number in range(20)]
    assert is_paged_out(made, tasks[-1])
    made.view(tasks[-1])
    assert is_paged_out(made, tasks[-1]), "a look at a task does not let it jump the queue"
    assert order_of_starts(made, tasks) == list(range(20))


def test_priorities_and_fairness_are_the_same_as_in_memory():
    orders = []
    for parameters in (TaskParameters(), little_memory(resident_tasks=4)):
        made = mesh(parameters)
        tasks = made.submit(
            "a",
            *[spec(submitter="bulk")] * 14,
            *[spec(submitter="other")] * 7,
            *[spec(submitter="bulk", priority=5)] * 18,
        )
        orders.append((sum(is_paged_out(made, t) for t in tasks), order_of_starts(made, tasks)))
    assert (orders[0][0], orders[1][0] >= 24) == (0, True)
    assert orders[0][1] == orders[1][1]


@pytest.mark.parametrize("fault", ["crash", "handover"])
def test_a_new_leader_loads_only_the_head_of_the_queue_and_runs_everything_once(fault):
    made = mesh()
    tasks = made.submit("w", *[spec(value=number) for number in range(24)])
    made.run(500 * MILLISECOND_NS)
    if fault == "crash":
        made.crash("a")
        made.elect()
    else:
        made.lead("b")
    assert in_memory(made) < 14
    assert order_of_starts(made, tasks) == list(range(24))


def test_a_task_expires_deep_in_the_queue():
    made = mesh()
    tasks = made.submit("a", *[spec()] * 20, spec(deadline_ms=500))
    assert is_paged_out(made, tasks[-1])
    made.run(600 * MILLISECOND_NS)
    assert (made["a"].view(tasks[-1]).state, made["a"].view(tasks[-2]).state) == (
        "expired", "accepted",
    )  # fmt: skip


def test_large_inputs_shrink_the_window():
    made = mesh(little_memory(resident_tasks=100, resident_bytes=10_000))
    tasks = made.submit("a", *[spec(value="x" * 5000)] * 12)
    assert sum(is_paged_out(made, task) for task in tasks) >= 6
    assert order_of_starts(made, tasks) == list(range(12))


def test_the_depth_of_the_queue_counts_due_tasks_in_memory_and_on_disk():
    made = founded(hanging, hosted=ONE_SLOT, parameters=little_memory())
    made.submit("a", *[spec()] * 30, *[spec(terms=Terms(delay_ms=10**6))] * 3)
    made.run(SECOND_NS)
    waiting = made.listed("a", states=("accepted",)).views
    assert made["a"].tasks.queued == len(waiting) > 20 > in_memory(made)


def test_each_named_peer_has_a_lane_of_its_own():
    made = mesh(workers="wx")
    made["x"].run = hanging
    stuck, tasks = (
        made.submit("a", *[spec(strategy="direct", to=peer_id(name))] * 16) for name in "xw"
    )
    assert (is_paged_out(made, stuck[-1]), is_paged_out(made, tasks[-1])) == (True, True)
    assert order_of_starts(made, tasks) == list(range(16))


def test_the_whole_backlog_of_a_peer_that_stays_away_ends_after_one_timeout():
    made = mesh(little_memory(resident_tasks=4, direct_patience_ns=2 * SECOND_NS))
    made["w"].run = hanging
    tasks = made.submit("a", *[spec(strategy="direct", to=peer_id("w"))] * 24)
    assert is_paged_out(made, tasks[-1])
    made.crash("w")
    made.run(3 * SECOND_NS)
    assert {made["a"].view(task).error_kind for task in tasks} == {"PeerGone"}
