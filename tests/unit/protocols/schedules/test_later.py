"""Delays and schedules."""

from datetime import datetime

import pytest

from mesh import Agent, Context, Refused, TaskFailed
from mesh.definitions.cron import next_after
from mesh.testing import LocalMesh
from tests.support.local_mesh.tables import table_of_rules

agent = Agent("clock")
EACH_10_S = "*/10 * * * * *"


@agent.skill
async def tick(ctx: Context, text: str = "") -> float:
    ctx.log(text, budget=ctx.budget)
    return await ctx.now()


@pytest.fixture
def mesh(peers):
    with LocalMesh(peers=peers, agents=agent, seed=6) as mesh:
        yield mesh


def fired(mesh):
    keys = [task["key"] for task in mesh.client.tasks(limit=1000) if task["skill"] == "tick@1"]
    return sorted(int(key.split("/")[2]) for key in keys)


def test_a_delayed_task_begins_at_its_time_though_its_leader_is_gone(mesh):
    handle = mesh.client.options(delay=86_400).submit(tick)
    task = mesh.client.task(handle.id)
    assert (task["state"], task["waits_for"]) == ("waiting", "its time")
    mesh.run(5)
    mesh.kill("peer-1")
    handle.result()
    assert mesh.now == pytest.approx(86_400, abs=2)


def test_a_task_begins_at_the_time_that_it_was_given_or_at_once_where_that_is_over(mesh):
    here = mesh.client.options(to="peer-1")
    now = here.options(at="2001-01-01T00:00Z").call(tick)
    assert here.options(at=now + 20).call(tick) == pytest.approx(now + 20, abs=0.1)
    with pytest.raises(TaskFailed, match="waited for its time"):
        here.options(at=now + 60, deadline=5).call(tick)


@table_of_rules
@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"delay": -1}, "below zero"),
        ({"at": "tomorrow"}, "is not a valid time"),
        ({"at": 1.8e12}, "not between 1970"),
        ({"delay": 9, "deadline": 5}, "longer than the delay"),
    ],
)
def test_what_is_no_time_is_refused(mesh, options, said):
    with pytest.raises(ValueError, match=said):
        mesh.client.options(**options)


def test_a_schedule_fires_once_a_time_whoever_keeps_it_until_it_is_removed(mesh):
    added = mesh.client.options(budget={"usd": 2}).schedule(EACH_10_S, tick, {"text": "hello"})
    mesh.run(25)
    mesh.kill("peer-1")
    mesh.run(25)
    mesh.restart("peer-1")
    mesh.run(25)
    (listed,) = mesh.client.schedules()
    mesh.client.unschedule("tick")
    mesh.run(25)
    assert fired(mesh) == list(range(int(added["next"]), int(listed["next"]), 10))
    assert listed["fired"] == len(mesh.logs) >= 7
    assert (mesh.logs[0].text, mesh.logs[0].fields) == ("hello", {"budget": {"usd": 2}})
    assert mesh.client.schedules() == []


@pytest.mark.parametrize(("missed", "made_up"), [("all", 3), ("once", 1), ("skip", 0)])
def test_what_was_missed_is_made_up_as_told(missed, made_up):
    with LocalMesh(peers=1, agents=agent, seed=6) as mesh:
        mesh.client.schedule("*/5 * * * *", tick, missed=missed)
        mesh.run_until(lambda: mesh.logs)
        mesh.run(1)
        mesh.kill("peer-1")
        mesh.run(17 * 60)
        mesh.restart("peer-1")
        mesh.run(30)
        assert len(mesh.logs) == 1 + made_up


def test_a_name_is_one_schedules_as_long_as_that_goes_on(mesh):
    other = mesh.connect("peer-2")
    first = mesh.client.schedule("@daily", tick)
    with pytest.raises(Refused, match="NameTaken"):
        other.schedule("@hourly", tick)
    # As of one that had looked before the first was there.
    twin = other.submit("mesh.schedule", name="tick", cron="@daily", skill="tick", input={})
    assert twin.outcome().error.kind == "NameTaken"
    mesh.client.cancel(first["task"])
    assert other.schedule("@hourly", tick)["cron"] == "@hourly"


def test_what_could_never_fire_is_refused_when_it_is_added(mesh):
    for cron, skill, inputs, zone, said in (
        ("0 25 * * *", "tick", {}, "UTC", "bad hour"),
        ("0 8 31 2 *", "tick", {}, "UTC", "bad day-of-month"),
        ("@daily", "tick", {}, "../Berlin", "not a known time zone"),
        (5, "tick", {}, "UTC", "cron=5"),
        ("@daily", "tick", {}, None, "zone=None"),
        ("@daily", "tock", {}, "UTC", "did you mean tick"),
        ("@daily", "tick", {"text": 5}, "UTC", "InvalidInput"),
    ):
        with pytest.raises((TypeError, ValueError, Refused), match=said):
            mesh.client.schedule(cron, skill, inputs, zone=zone)
    with pytest.raises(ValueError, match="at most 128"):
        mesh.client.schedule("@daily", tick, name="n" * 129)
    with pytest.raises(Refused, match="UnknownSchedule"):
        mesh.client.unschedule("tick")


@pytest.mark.parametrize(
    ("after", "due"),
    [
        ("2027-03-28T00:00+01:00", "2027-03-28T03:00+02:00"),  # that night has no 2:30
        ("2027-10-31T02:30+02:00", "2027-11-01T02:30+01:00"),  # that one has two
        ("2027-10-31T02:10+01:00", "2027-11-01T02:30+01:00"),
    ],
)
@pytest.mark.parametrize(("cron", "second"), [("30 2 * * *", 0), ("15 30 2 * * *", 15)])
def test_a_daily_time_comes_once_in_nights_in_which_clocks_change(after, due, cron, second):
    after, due = (int(datetime.fromisoformat(each).timestamp()) + second for each in (after, due))
    assert next_after(cron, "Europe/Berlin", after) == due


@pytest.mark.parametrize("change", ["2027-03-28T01:00Z", "2027-10-31T01:00Z"])
def test_an_interval_of_seconds_keeps_its_pace_while_clocks_change(change):
    middle = int(datetime.fromisoformat(change).timestamp())
    for second in range(middle - 90, middle + 90):
        assert next_after("*/20 * * * * *", "Europe/Berlin", second) == second - second % 20 + 20


@pytest.mark.parametrize(
    ("cron", "same"),
    [
        ("@annually", "0 0 1 1 *"),
        ("@Midnight", "0 0 * * *"),
        ("0 0 12 ? * MON", "0 12 * * 1"),
        ("0 12 15 * ?", "0 12 15 * *"),
        ("0 9 * * SAT-SUN", "0 9 * * 6,0"),
        ("0 9 * * wed,fri-mon", "0 9 * * 3,5,6,0,1"),
        ("0 9 * * 5-2/2", "0 9 * * 5,0,2"),
        ("0 9 * * 7-1", "0 9 * * 0,1"),
    ],
)
def test_other_spellings_of_cron_name_the_same_times(cron, same):
    for second in range(1_800_000_000, 1_803_000_000, 80_000):
        assert next_after(cron, "UTC", second) == next_after(same, "UTC", second)
