"""Ended tasks are kept on disk for their retention, and lists and searches find them there."""

import json

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import SpaceReported, SpaceUse
from protocols.tasks.bounds import Terms
from protocols.tasks.commands import RetainRuns
from protocols.tasks.lifecycle.outcomes import NOT_CACHED, Outcomes
from protocols.tasks.messages import Selection, WorkflowReport
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.rows import index
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded, keeping
from tests.support.tasks.handlers import note
from tests.support.tasks.mesh import echo, failing, hanging, skill, spec
from tests.support.tasks.paged import in_memory, little_memory


def test_everything_of_a_run_is_deleted_after_its_retention():
    parameters = keeping(5 * SECOND_NS, resident_ns=SECOND_NS, least_age_ns=SECOND_NS)
    made = founded(hanging, parameters=parameters)
    flow = Attempt(made, *made.submit("w", spec("flow", "x" * 1000, tags=(("a", "b"),))))
    flow.begin(note("1"))
    Attempt(made, *made.answer("w", flow.call("2")).tasks).end()
    flow.end()
    made.run(3 * SECOND_NS)
    made.lead("b")
    assert made.is_recorded(flow.task)
    made.run(3 * SECOND_NS)
    assert list(made.rows()) == [index.RESIDENT, b"j/0"]


def test_a_skills_retention_applies_but_a_key_is_kept_for_its_own_time():
    schema = json.dumps({"x-mesh": {"retention_ms": 3000}}).encode()
    parameters = little_memory(
        least_age_ns=SECOND_NS, keys_age_ns=8 * SECOND_NS, runs_age_ns=12 * SECOND_NS
    )
    hosted = ((skill(), 8), (skill("brief", input_schema=schema), 8))
    made = founded(hosted=hosted, parameters=parameters)
    tasks = made.submit("w", spec("brief"), spec("brief", key="k"), spec())
    for kept in (3, 2, 2, 1, 1, 0):
        made.run(2200 * MILLISECOND_NS)
        assert list(map(made.is_recorded, tasks)) == [False] * (3 - kept) + [True] * kept


def test_the_longer_retention_of_another_peer_holds_until_it_is_shortened():
    made = founded(parameters=little_memory(least_age_ns=SECOND_NS, runs_age_ns=4 * SECOND_NS))
    (task,) = made.submit("w", spec())
    for others_s, later_s, is_kept in ((1, 3, True), (3600, 5, True), (1, 1, False)):
        for peer in made.up():
            peer.command(RetainRuns(others_s * SECOND_NS))
        made.run(later_s * SECOND_NS)
        assert made.is_recorded(task) == is_kept


def test_calls_on_the_fast_path_do_not_push_out_a_key():
    made = founded(parameters=TaskParameters(settled_tasks=2))
    (task,) = made.submit("a", spec(key="k"))
    for _ in range(5):
        made.submit("a", spec(), is_awaited=True)
        made.run(50 * MILLISECOND_NS)
    assert made.submit("a", spec(key="k")) == [task]
    assert made.starts(task) == 1


def test_a_shortage_of_space_deletes_ended_tasks_but_no_young_key_and_nothing_open():
    made = founded(parameters=little_memory(least_age_ns=SECOND_NS))
    delayed = spec(terms=Terms(delay_ms=10**6))
    tasks = made.submit("w", spec(), spec(key="k"), delayed, delayed)
    made.run(3 * SECOND_NS)
    assert all(map(made.is_recorded, tasks))
    made["a"].command(SpaceReported(made["c"].id, "c", SpaceUse("short", 80, 100, True)))
    made.run(100 * MILLISECOND_NS)
    assert list(map(made.is_recorded, tasks)) == [False, True, True, True]


def history(parameters):
    """Return a mesh with ended and waiting tasks of several kinds in two partitions."""
    made = founded(partitions=2, parameters=parameters)
    made.lead("b", 1)
    for number in range(8):
        made.run_with(failing() if number % 4 == 3 else echo(MILLISECOND_NS))
        tags = (("half", str(number % 2)), ("ticket", f"T-{number}"))
        made.submit(
            "w",
            spec(key=f"echo-{number}", tags=tags, retries=0),
            spec("flow", key=f"flow-{number}", principal=f"p{number % 3}", tags=tags[:1]),
            spec("plain", key=f"later-{number}", terms=Terms(delay_ms=10**6)),
        )
        made.run(600 * MILLISECOND_NS)
    made.run(2 * SECOND_NS)
    return made


@pytest.fixture(scope="module")
def meshes():
    resident, paged = history(TaskParameters()), history(little_memory())
    assert (in_memory(resident), in_memory(paged) <= 2) == (24, True)
    return resident, paged


def shown(told):
    return [
        (view.task, view.state, view.key, view.tags, view.attempts, view.error_kind, view.waits_for)
        for view in sorted(told.views, key=lambda view: view.task)
    ]


@pytest.mark.parametrize(
    ("fields", "count"),
    [
        ({}, 24),
        ({"states": ("failed", "dead")}, 4),
        ({"states": ("waiting",)}, 8),
        ({"only_workflows": True}, 8),
        ({"only": Selection(skill="echo"), "states": ("done",)}, 6),
        ({"only": Selection(key="flow-5")}, 1),
        ({"only": Selection(tags=(("half", "1"),))}, 8),
        ({"only": Selection(tags=(("half", "1"), ("ticket", "T-3")))}, 1),
        ({"only": Selection(tags=(("half", "2"),))}, 0),
        ({"only": Selection(principal="p1")}, 3),
        ({"only": Selection(text="IT BROKE")}, 4),
    ],
)
def test_a_list_is_the_same_from_disk_as_from_memory(meshes, fields, count, monkeypatch):
    monkeypatch.setattr("protocols.tasks.search.listing.CANDIDATES_LIMIT", 3)
    resident, paged = (made.listed("w", **fields) for made in meshes)
    assert (len(paged.views), paged.left, paged.unsearched_before) == (count, 0, None)
    assert shown(paged) == shown(resident)
    assert in_memory(meshes[1]) <= 2


def test_pages_neither_overlap_nor_leave_gaps_and_count_the_rest(meshes):
    made = meshes[1]
    every = made.listed("w").views
    assert made.listed("w", limit=5).left == 19
    pages, before = [], None
    while views := made.listed("w", limit=5, only=Selection(before=before)).views:
        pages += views
        before = (views[-1].accepted_wall_ns, views[-1].task)
    assert pages == list(every)
    since, until = every[15].accepted_wall_ns, every[4].accepted_wall_ns
    between = made.listed("w", only=Selection(since_ns=since, until_ns=until)).views
    assert between == tuple(view for view in every if since <= view.accepted_wall_ns < until)


def test_a_search_that_runs_out_of_time_says_where_to_go_on(meshes, monkeypatch):
    made = meshes[1]
    wanted = made.listed("w", only=Selection(text="it broke")).views
    monkeypatch.setattr("protocols.tasks.search.listing.CANDIDATES_LIMIT", 2)
    monkeypatch.setattr("protocols.tasks.requests.scatter_gather.SEARCH_NS", 0)
    found, before, searches = [], None, 0
    while before or not searches:
        told = made.listed("w", only=Selection(text="it broke", before=before))
        found, before, searches = [*found, *told.views], told.unsearched_before, searches + 1
    assert (tuple(found), searches > 3) == (wanted, True)


def test_a_paged_out_run_is_listed_with_its_steps_and_descendants():
    made = founded(hanging, parameters=little_memory())
    flow = Attempt(made, *made.submit("w", spec("flow")))
    child = Attempt(made, *made.answer("w", flow.call("1")).tasks)
    below = Attempt(made, *made.answer("w", child.call("1")).tasks)
    for attempt in (below, child, flow):
        attempt.end()
    made.run(3 * SECOND_NS)
    told = made.listed("w", only=Selection(run=flow.task))
    assert [view.task for view in told.views] == [below.task, child.task, flow.task]
    assert [step.child for step in told.views[-1].steps] == [child.task]
    assert (told.left, in_memory(made)) == (0, 0)


def test_a_workflow_with_warnings_is_found_without_reading_the_others(monkeypatch):
    monkeypatch.setattr("protocols.tasks.search.listing.CANDIDATES_LIMIT", 2)
    monkeypatch.setattr("protocols.tasks.requests.scatter_gather.PAGES_NS", 0)
    made = founded(hanging, parameters=little_memory())
    warned = Attempt(made, *made.submit("w", spec("flow")))
    warned.end(workflow=WorkflowReport(warnings=("a step has changed",)))
    for _ in range(4):
        Attempt(made, *made.submit("w", spec("flow"))).end()
    made.run(3 * SECOND_NS)
    told = made.listed("w", only=Selection(warned=True))
    assert ([view.task for view in told.views], told.unsearched_before) == ([warned.task], None)


def test_a_plain_task_with_warnings_is_still_listed_once_it_is_paged_out(monkeypatch):
    done = Outcomes.done

    def done_but_not_cached(self, task, attempt, outcome, now):
        self.warn(task, (NOT_CACHED,), now)
        done(self, task, attempt, outcome, now)

    monkeypatch.setattr(Outcomes, "done", done_but_not_cached)
    made = founded(hanging, parameters=little_memory())
    warned = Attempt(made, *made.submit("w", spec("plain", key="k")))
    warned.end()
    for seconds in (0, 3):
        made.run(seconds * SECOND_NS)
        told = made.listed("w", only=Selection(warned=True))
        assert [view.task for view in told.views] == [warned.task]
    assert in_memory(made) == 0
