"""Changing the priority of queued work, and bounding how long it stays queued."""

import pytest

from mesh import Agent, Refused
from protocols.tasks.commands import AskAboutRun
from protocols.tasks.messages import PriorityWanted
from tests.behaviour.queue.depot import started


def test_a_task_moves_in_the_queue_whether_it_is_in_memory_or_on_disk(start):
    mesh = start(1, pack=2)
    tasks = [mesh.client.submit("pack", n=n) for n in range(12)]
    told = mesh.client.set_priority(tasks[10].id, 5)
    assert told == {"task": tasks[10].id, "priority": 5, "previous": 0}
    mesh.client.set_priority(tasks[1].id, -1)
    mesh.run(30)
    assert started == [0, 10, *range(2, 10), 11, 1]
    with pytest.raises(Refused, match="Ended"):
        mesh.client.set_priority(tasks[0].id, 1)


def test_all_descendants_of_a_large_run_keep_their_new_priority_after_a_failover(start):
    mesh = start()
    mesh.client.pause(skill="pack")
    run = mesh.client.submit("relay", target="ship", inputs={"first": 0, "count": 40})
    mesh.run(3)
    mesh.client.set_priority(run.id, 3)
    mesh.client.set_priority(run.id, 7)
    mesh.peer("peer-1").submit(AskAboutRun(1, PriorityWanted(0, run.id, 3, 0)))  # A late copy.
    mesh.run(1)
    mesh.kill(mesh.client.task(run.id)["custodian"])
    mesh.run(8)
    assert [row["priority"] for row in mesh.client.tasks()] == [7] * 42
    mesh.client.resume(skill="pack")
    assert run.result() == [*range(40)]


def test_tasks_that_are_queued_for_too_long_expire_without_running(start):
    mesh = start(1, fresh=3)
    tasks = [mesh.client.submit("fresh", n=n) for n in range(20)]
    delayed = mesh.client.options(delay=20).submit("fresh", n=20)
    mesh.run(7)
    rows = [mesh.client.task(each.id) for each in tasks]
    assert [row["state"] for row in rows] == ["done"] * 2 + ["expired"] * 18
    assert rows[-1]["error"]["kind"] == "QueueTimeout"
    assert delayed.result() == 20
    assert started == [0, 1, 20]


def test_the_age_of_a_queued_task_survives_a_restart(start):
    mesh = start(1)
    mesh.client.pause(skill="fresh")
    task = mesh.client.submit("fresh", n=1)
    mesh.kill("peer-1")
    mesh.run(5)
    mesh.restart("peer-1")
    mesh.run(3)
    assert mesh.client.task(task.id)["state"] == "expired"


@pytest.mark.parametrize("age", [0, -1, "soon", float("nan")])
def test_a_queue_age_must_be_a_positive_number(age):
    with pytest.raises((TypeError, ValueError), match="max_queue_age"):
        Agent("a").skill(name="s", max_queue_age=age)(lambda: None)
