"""A history takes the version of the worker that begins it, and no older worker reads it."""

from protocols.machine import SECOND_NS
from protocols.tasks.commands import KeepStep, WorkerOutdated
from protocols.tasks.messages import OUTDATED, Outcome
from protocols.tasks.parameters import HISTORY_LIMIT
from protocols.versions import NEWEST_VERSION
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import begin, note, workflow
from tests.support.tasks.mesh import hanging, raw, spec


def test_the_version_of_an_older_worker_s_history_survives_a_failover_until_it_continues_as_new():
    made = founded(hanging, hosted=((workflow(), 8),))
    (task,) = made.submit("w", spec("flow", key="k"))
    worker, job = made.running(task)
    worker.command(WorkerOutdated(((job.leader, task, job.attempt),), 0))
    worker.command(KeepStep(1, task, job.attempt, note("1")))
    made.run(SECOND_NS)
    made.lead("b", made.partition_of(task))
    for status, version in (("away", 0), ("anew", NEWEST_VERSION)):
        made.run(SECOND_NS)
        outcome = Outcome(task, job.attempt, status, raw(["1"]), 1000)
        worker.end((job.leader, task, job.attempt), outcome)
        made.run(SECOND_NS)
        worker, job = made.running(task)
        assert (job.workflow.mesh_version, job.workflow.needed_version) == (version, 0)


def test_a_state_that_carries_gaps_needs_a_worker_that_knows_them():
    made = founded(hanging, hosted=((workflow(), 8),))
    (task,) = made.submit("w", spec("flow", key="k"))
    worker, job = made.running(task)
    state = raw([1, None, task, "", 0, ["a page"]])
    worker.end((job.leader, task, job.attempt), Outcome(task, job.attempt, "anew", state, 1000))
    made.run(SECOND_NS)
    assert made.running(task)[1].workflow.needed_version == 15


def test_a_run_waits_for_a_worker_that_can_read_its_history_however_long_that_takes():
    made, handler = begin(workflow())
    handler.keep(note("1"))
    handler.worker_version = 0
    for _ in range(HISTORY_LIMIT + 1):
        before = handler.peer
        assert handler.recall().refusal == "Superseded"
        assert handler.attempt.message == OUTDATED
        handler.end("failed")
        handler.again()
        assert handler.peer is not before
    handler.worker_version = None
    assert [step.place for step in handler.recall().steps] == ["1"]
    handler.end()
    assert made["a"].view(handler.task).state == "done"
