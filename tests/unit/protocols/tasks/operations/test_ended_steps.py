"""A feed gives a workflow's steps as `mesh steps` would, within its limits."""

import msgspec
import pytest

from protocols.machine import SECOND_NS
from protocols.tasks import commands
from protocols.tasks.handlers import ended_runs
from protocols.tasks.messages import DetailsPage, DetailsWanted
from protocols.tasks.operations import ended_steps
from protocols.tasks.rows import tables
from protocols.tasks.rows.feeds import LATER
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.feeds import ask, read
from tests.support.tasks.founded_mesh import HOSTED, founded
from tests.support.tasks.handlers import annotated, note
from tests.support.tasks.mesh import echo, hanging, raw, skill, spec
from tests.support.tasks.paged import in_memory, little_memory
from tests.support.tasks.run_requests import MARKED, answered


@pytest.fixture
def made():
    def run(peer, job):
        return (hanging if job.skill == "flow" else echo())(peer, job)

    vault = (skill("vault", input_schema=MARKED), 1)
    return founded(run, hosted=(*HOSTED, vault), parameters=little_memory())


def ended(made, *steps, status="ok"):
    flow = Attempt(made, *made.submit("w", spec("flow", retries=0)))
    for step in steps:
        flow.begin(step)
    made.run(SECOND_NS)
    flow.end(status)
    made.run(3 * SECOND_NS)
    return flow.task


def steps_in(made, **fields):
    (run,) = [each for each in read(made, **fields) if each.is_workflow]
    return msgspec.msgpack.decode(run.steps, type=DetailsPage) if run.steps else None


def test_the_steps_are_those_that_people_are_shown_and_nothing_is_paged_in(made, monkeypatch):
    monkeypatch.setattr(tables, "PIECE_BYTES", 2000)
    flow = Attempt(made, *made.submit("w", spec("flow")))
    flow.begin(note("1", "x" * 5000))
    flow.result(flow.call("2", "y" * 999))
    flow.result(flow.peer.call(flow.job, spec("vault", "password", place="3")))
    flow.end()
    made.run(3 * SECOND_NS)
    page = steps_in(made)
    assert ([each.value for each in page.marked], in_memory(made)) == ([raw("password")], 0)
    assert [each.step.value for each in page.steps[:2]] == [raw("x" * 5000), raw("y" * 999)]
    assert page == answered(made, DetailsWanted(0, flow.task), "w").answer.details


@pytest.mark.parametrize(("limit", "value"), [("STEPS_LIMIT", 2), ("BYTES_LIMIT", 500)])
def test_of_too_many_steps_some_are_given_and_all_must_be_masked(made, monkeypatch, limit, value):
    monkeypatch.setattr(ended_steps, limit, value)
    ended(made, *map(note, "123"))
    page = steps_in(made)
    assert ([each.step.place for each in page.steps], page.left, page.marked) == (
        ["1", "2"],
        1,
        None,
    )


def test_annotations_come_along_and_crowd_out_no_step(made, monkeypatch):
    monkeypatch.setattr(ended_steps, "BYTES_LIMIT", 2000)
    ended(made, annotated("1", b"x" * 5000), note("2"))
    first, _ = steps_in(made).steps
    assert first.annotation.messages == ((0, b"x" * 5000),)
    monkeypatch.setattr(ended_runs, "RUN_BYTES", 2000)
    assert [each.annotation for each in steps_in(made).steps] == [None, None]


def test_steps_count_towards_a_page_and_are_left_out_if_they_do_not_fit(made, monkeypatch):
    ended(made, *map(note, "1234"))
    monkeypatch.setattr(ended_runs, "RUN_BYTES", 50)
    assert steps_in(made) is None
    ended(made, note("1"))
    monkeypatch.setattr(ended_runs, "PAGE_BYTES", 1000)
    assert [page.reached for page in ask(made)] == [1]


def test_after_a_redrive_only_the_later_end_has_steps(made):
    task = ended(made, note("1"), status="failed")
    made.send("w", commands.RedriveTasks, (task,))
    made.run(SECOND_NS)
    Attempt(made, task).end("ok")
    made.run(SECOND_NS)
    assert (steps_in(made), len(steps_in(made, feed=LATER).steps)) == (None, 1)
