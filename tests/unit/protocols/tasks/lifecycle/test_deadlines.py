"""No handler starts after its task's deadline, wherever the task or its attempt has waited."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import events
from protocols.tasks.messages import CancelJobs, Outcome
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import Mesh, echo, hanging, skill, spec


def test_a_leader_that_finds_a_slot_before_its_timer_fires_makes_no_attempt():
    made = Mesh("a")
    peer = made.start("a", (skill(), 1), run=hanging)
    _, late = peer.submit(spec(), spec(deadline_ms=500))
    made.run(100 * MILLISECOND_NS)
    made.now += SECOND_NS
    ((key, job),) = peer.running.items()
    peer.end(key, Outcome(job.task, job.attempt, "ok", job.input, 1))
    made.run(100 * MILLISECOND_NS)
    end = peer.settled[late]
    assert (end.state, end.attempts) == ("expired", 0)
    assert end.error_message == "its deadline passed while it waited for a free slot"


def held_assignment(deadline_ms, held_ms):
    """Return a mesh, and a task whose assignment has waited this long for its commit."""
    made = founded(hanging)
    made.auction_is_open = False
    (task,) = made.submit("a", spec(deadline_ms=deadline_ms))
    made.stall_disks()
    made.auction_is_open = True
    made.run(held_ms * MILLISECOND_NS)
    made.release_disks()
    return made, task


def test_an_assignment_that_is_committed_after_the_deadline_starts_nothing():
    made, task = held_assignment(300, 600)
    assert made.result(task)[0] == "expired"
    assert not made.starts(task)
    assert "its attempt waited to be replicated" in made["w"].settled[task].error_message


def test_the_wait_for_a_commit_is_taken_off_the_time_that_a_handler_has():
    made, task = held_assignment(1000, 600)
    assert 300 < made.running(task)[1].deadline_ms <= 400


def sent_ahead(*deadlines_ms):
    """Return a worker with one slot that has been sent these tasks, and their ids.

    The skill has been quick so far, so the agents are handed one job more than can run. Now each
    job takes a second, and no cancellation arrives.
    """
    made = Mesh("a", "w")
    made.start("a")
    worker = made.start("w", (skill(), 1), run=echo(2 * MILLISECOND_NS))
    made.run(100 * MILLISECOND_NS)
    made["a"].submit(*[spec(to=worker.id)] * 8)
    made.settle()
    worker.run = echo(SECOND_NS)
    made.drop = lambda sender, to, message: isinstance(message, CancelJobs)
    tasks = made["a"].submit(*[spec(to=worker.id, deadline_ms=each) for each in deadlines_ms])
    made.run(100 * MILLISECOND_NS)
    (occupancy,) = worker.tasks.occupancy
    assert occupancy.running + occupancy.waiting == len(tasks)
    return worker, tasks


def test_a_job_whose_deadline_passes_in_the_queue_of_its_worker_is_not_started():
    worker, (*_, late) = sent_ahead(0, 0, 500)
    worker.mesh.run(3 * SECOND_NS)
    assert late not in [job.task for job in worker.started]
    assert worker.mesh["a"].settled[late].state == "expired"


def test_a_job_that_was_handed_to_the_agents_ahead_is_stopped_at_its_deadline():
    worker, (first, late) = sent_ahead(0, 500)
    assert [job.task for job in worker.running.values()] == [first, late]
    worker.mesh.run(500 * MILLISECOND_NS)
    assert [job.task for job in worker.running.values()] == [first]
    assert worker.mesh["a"].settled[late].state == "expired"


@pytest.mark.parametrize("name", "aw")
def test_a_submission_that_is_not_committed_by_its_deadline_is_unconfirmed(name):
    """The answer has to come within the second for which a client waits beyond the deadline."""
    made = founded()
    made.submit(name, spec())
    made.stall_disks()
    request = made.offer(name, spec(key="k", deadline_ms=2000))
    made.run(2900 * MILLISECOND_NS)
    (answer,) = made.answers(name, request)
    assert isinstance(answer, events.SubmissionRefused)
    assert answer.kind == "Unconfirmed"


def test_a_healthy_partition_accepts_a_task_with_the_shortest_deadline_and_expires_it():
    made = founded(hanging)
    (task,) = made.submit("w", spec(key="k", deadline_ms=1))
    assert made.result(task)[0] == "expired"


def test_a_repeated_call_with_a_short_deadline_gets_the_refusal_and_not_an_unknown_outcome():
    made = founded()
    made.crash("w")
    given = spec(key="key", strategy="direct", to=made["w"].id, deadline_ms=200)
    assert made.answer("b", made.offer("b", given, again=True)).kind == "UnknownPeer"
