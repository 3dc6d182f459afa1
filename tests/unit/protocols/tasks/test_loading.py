"""A new leader reads the tasks of its partition in portions, and answers in the meantime."""

import pytest

from protocols.machine import SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.bounds import Terms
from protocols.tasks.failover import Failover
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.rows.partition import Partition
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import echo, spec

PORTION, TASKS = 4, 20


@pytest.fixture
def made():
    return founded(echo(20 * SECOND_NS), parameters=TaskParameters(resident_tasks=8 * PORTION))


@pytest.fixture
def tasks(made):
    """Tasks that run or are queued, beside so many delayed ones that some are paged out."""
    made.submit("w", *[spec(value=n, terms=Terms(delay_ms=10**8)) for n in range(10 * PORTION)])
    return made.submit("w", *[spec(value=n, key=f"key {n}") for n in range(TASKS)])


@pytest.fixture
def slow_reading(monkeypatch):
    """Nothing after the first portion is read until `undo` is called."""
    monkeypatch.setattr(Failover, "_unread", lambda self: [])
    return monkeypatch


def test_no_step_reads_more_than_a_portion(made, tasks, monkeypatch):
    read, portions = Partition.read, []

    def counted(self, rows, histories):
        found = read(self, rows, histories)
        portions.append(len(found[0]))
        return found

    monkeypatch.setattr(Partition, "read", counted)
    made.lead("b")
    assert [made.result(task) for task in tasks] == [("done", n) for n in range(TASKS)]
    assert max(portions) == PORTION
    assert sum(portions) > TASKS
    assert all(made.starts(task) == 1 for task in tasks)


def test_requests_wait_for_the_last_portion_and_no_longer(made, tasks, slow_reading):
    made.lead("b")
    again = made.offer("w", spec(value=0, key="key 0"))
    lookup = made.send("w", commands.LookUpTask, tasks[1])
    made.run(SECOND_NS // 2)
    assert not made.answers("w", again)
    assert not made.answers("w", lookup, events.TaskLookedUp)
    slow_reading.undo()
    made.run(SECOND_NS // 4)
    assert made.answers("w", again)[0].tasks == (tasks[0],)
    assert made.answers("w", lookup, events.TaskLookedUp)[0].view is not None


def test_a_leadership_may_end_before_its_tasks_are_read(made, tasks, slow_reading):
    made.lead("b")
    made.lead("c")
    slow_reading.undo()
    assert [made.result(task) for task in tasks] == [("done", n) for n in range(TASKS)]
    assert all(made.starts(task) == 1 for task in tasks)
