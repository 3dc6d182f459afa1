"""History is deleted early only as a last resort, in a fixed order, and with a report."""

import json

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import SpaceReported, SpaceUse
from protocols.tasks.events import DeletedEarly
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import HOSTED, founded
from tests.support.tasks.handlers import note
from tests.support.tasks.mesh import echo, failing, hanging, skill, spec
from tests.support.tasks.paged import little_memory

RUN_BYTES = 20_000
LIMIT = 100 * RUN_BYTES
STATED = skill("stated", input_schema=json.dumps({"x-mesh": {"retention_ms": 10**9}}).encode())


def history(dead=1, **fields):
    """Return a mesh, its protected runs, and six later ones that have succeeded."""
    parameters = little_memory(least_age_ns=10 * SECOND_NS)
    made = founded(failing(), hosted=(*HOSTED, (STATED, 8)), parameters=parameters, **fields)
    value = "x" * RUN_BYTES
    tasks = made.submit("w", *[spec(value=value, retries=1)] * dead)
    assert {made.result(task)[0] for task in tasks} == {"dead"}
    made.run_with(echo())
    for name in ("stated", *["plain"] * 6):
        tasks += made.submit("w", spec(name, value))
        made.run(100 * MILLISECOND_NS)
    made.run(11 * SECOND_NS)
    return made, tasks[:-6], tasks[-6:]


def report(made, names, runs, is_quota=False, seconds=2, limit=LIMIT):
    """Say that these peers need the room of so many runs."""
    use = SpaceUse("short" if runs else "ok", (75 + runs) * RUN_BYTES, limit, is_quota)
    for name in names:
        made["a"].command(SpaceReported(made[name].id, name, use))
    made.run(seconds * SECOND_NS)


def kept(made, tasks):
    return list(filter(made.is_recorded, tasks))


def reported(made):
    events = made["a"].seen(DeletedEarly)
    return sum(each.count for each in events), sum(each.protected for each in events)


@pytest.mark.parametrize(
    ("founders", "short", "runs", "limit"),
    [("abc", "c", 2, LIMIT), ("abc", "abc", 15, LIMIT), ("a", "a", 2, 0)],
    ids=["a minority", "too little to delete", "another program has filled the disk"],
)
def test_nothing_is_deleted_unless_a_majority_needs_it_and_it_helps(founders, short, runs, limit):
    made, protected, done = history(founders=founders)
    report(made, short, runs, seconds=30, limit=limit)
    assert kept(made, protected + done) == protected + done


def test_for_a_majority_of_disks_the_oldest_successes_go_and_only_as_many_as_needed(monkeypatch):
    monkeypatch.setattr("protocols.tasks.paging.early_deletion.FAMILIES_AT_ONCE", 2)
    made, protected, done = history(dead=3)
    report(made, "c", 15)
    report(made, "b", 2)
    report(made, "b", 0, seconds=30)
    assert (kept(made, done), reported(made)) == (done[2:], (2, 0))
    report(made, "b", 1, seconds=60)
    assert kept(made, protected + done) == protected


def test_under_a_quota_dead_letters_and_stated_retentions_go_last_and_only_if_that_helps():
    made, protected, done = history()
    report(made, "c", 15, is_quota=True, seconds=30)
    assert kept(made, protected + done) == protected
    report(made, "c", 0)
    report(made, "c", 1, is_quota=True, seconds=9)
    assert kept(made, protected) == protected
    made.run(3 * SECOND_NS)
    assert (kept(made, protected), reported(made)) == (protected[1:], (7, 1))


@pytest.mark.parametrize("family_tasks", [256, 1], ids=["together", "stored apart"])
def test_a_run_that_has_survived_a_dead_child_is_protected_with_it(family_tasks):
    parameters = little_memory(least_age_ns=SECOND_NS, family_tasks=family_tasks)
    made = founded(hanging, parameters=parameters)
    flow = Attempt(made, *made.submit("w", spec("flow", "x" * 2 * RUN_BYTES)))
    flow.begin(note("0"))
    made.run_with(failing())
    (child,) = made.answer("w", flow.call("1")).tasks
    made.run_until(lambda: made.view(child).state == "dead")
    flow.end(value="x" * 2 * RUN_BYTES)
    report(made, "abc", 1, seconds=30)
    assert kept(made, [flow.task, child]) == [flow.task, child]
