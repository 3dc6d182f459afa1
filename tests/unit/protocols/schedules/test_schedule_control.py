"""Pausing, resuming, triggering and editing schedules, and their overlap policies."""

import itertools
from datetime import date

import pytest

from mesh import Agent, Context, Refused
from mesh.testing import LocalMesh
from protocols.schedules import control, firing
from simulations.schedule import Crash

agent = Agent("clock")
EACH_10_S = "*/10 * * * * *"


@agent.skill
async def tick(ctx: Context, text: str = "", day: date | None = None) -> None:
    ctx.log(text, budget=ctx.budget, day=day and day.year)


@agent.workflow
async def slow(ctx: Context, seconds: float = 25) -> None:
    await ctx.sleep(seconds)


@pytest.fixture
def mesh():
    with LocalMesh(peers=3, agents=agent, seed=6) as mesh:
        yield mesh
        for schedule in mesh.client.schedules():
            mesh.client.unschedule(schedule["name"])


def runs(mesh):
    """The tasks that schedules have submitted, in the order of their times."""
    tasks = [task for task in mesh.client.tasks(limit=1000) if task["key"].startswith("schedule/")]
    return sorted(tasks, key=lambda task: (time_of(task), task["accepted"]))


def time_of(task):
    return int(task["key"].split("/")[2])


def fail_over(mesh):
    mesh.kill("peer-1")
    mesh.run(10)


def restart_all(mesh):
    for peer in mesh.peers:
        mesh.kill(peer)
    for peer in mesh.peers:
        mesh.restart(peer)
    mesh.run(10)


FAULTS = pytest.mark.parametrize("fault", [fail_over, restart_all])


@FAULTS
def test_a_paused_schedule_stays_paused_and_makes_up_nothing(mesh, fault):
    mesh.client.schedule(EACH_10_S, tick, missed="all")
    mesh.run(25)
    paused = mesh.connect("peer-2").pause_schedule("tick")
    assert (paused["paused"], paused["next"]) == (True, None)
    fault(mesh)
    mesh.run(40)
    assert len(runs(mesh)) == paused["fired"] > 0
    resumed = mesh.client.resume_schedule("tick")
    assert resumed["next"] >= time_of(runs(mesh)[-1]) + 50
    mesh.run(20)
    times = [time_of(task) for task in runs(mesh)[paused["fired"] :]]
    assert times == [resumed["next"], resumed["next"] + 10]


@FAULTS
def test_a_trigger_fires_once_per_key_even_while_paused(mesh, fault):
    mesh.client.schedule("@yearly", tick, {"text": "now"})
    mesh.client.pause_schedule("tick")
    first = mesh.client.options(key="t-1").trigger_schedule("tick")
    fault(mesh)
    again = mesh.connect("peer-3").options(key="t-1").trigger_schedule("tick")
    assert (again["fired"], again["last_task"], again["paused"]) == (1, first["last_task"], True)
    mesh.client.trigger_schedule("tick")
    last = mesh.client.trigger_schedule("tick")
    mesh.client.handle(last["last_task"]).result()
    assert len(runs(mesh)) == last["fired"] == 3


@pytest.mark.parametrize("after_ms", [0.1, 0.5, 1, 2, 4, 8])
def test_a_trigger_that_meets_a_failover_fires_once(mesh, after_ms):
    task = mesh.client.schedule("@yearly", tick)["task"]
    mesh.run(5)
    mesh.play([Crash(at_ms=after_ms, peer="peer-1", down_ms=10_000)])
    mesh.client.send(task, "trigger")
    mesh.run(15)
    assert len(runs(mesh)) == 1


def test_a_trigger_leaves_the_next_time_alone(mesh):
    added = mesh.client.schedule("@yearly", tick)
    assert mesh.client.trigger_schedule("tick")["next"] == added["next"]


def test_a_repeated_pause_does_not_undo_a_later_resume(mesh, monkeypatch):
    monkeypatch.setattr(control, "SCHEDULE_REQUESTS_LIMIT", 2)
    mesh.client.schedule("@yearly", tick)
    keyed = mesh.client.options(key="p-1")
    keyed.pause_schedule("tick")
    mesh.client.resume_schedule("tick")
    assert not keyed.pause_schedule("tick")["paused"]
    mesh.client.resume_schedule("tick")
    assert keyed.pause_schedule("tick")["paused"], "only the latest requests are remembered"


@FAULTS
def test_edits_add_up_and_last(mesh, fault):
    added = mesh.client.options(budget={"usd": 2}).schedule("@yearly", tick, missed="all")
    mesh.run(60)
    other = mesh.connect("peer-2")
    other.options(repeats=3).edit_schedule("tick", input={"text": "new", "day": date(2030, 1, 2)})
    edited = other.edit_schedule("tick", cron=EACH_10_S, zone="Asia/Tokyo")
    assert (edited["task"], edited["missed"], edited["fired"]) == (added["task"], "all", 0)
    fault(mesh)
    mesh.run(20)
    (listed,) = mesh.client.schedules()
    assert (listed["cron"], listed["zone"]) == (EACH_10_S, "Asia/Tokyo")
    times = [time_of(task) for task in runs(mesh)]
    assert times == list(range(int(edited["next"]), int(listed["next"]), 10))
    assert (mesh.logs[-1].text, mesh.logs[-1].fields) == (
        "new",
        {"budget": {"usd": 2}, "day": 2030},
    )


def test_an_edit_that_could_never_fire_changes_nothing(mesh):
    added = mesh.client.schedule("@yearly", tick, {"text": "a"})
    for changes, said in (
        ({}, "changes nothing"),
        ({"cron": "0 25 * * *"}, "bad hour"),
        ({"overlap": "never"}, "allow, skip, queue"),
        ({"skill": "tock"}, "did you mean tick"),
        ({"skill": slow}, "InvalidInput"),
        ({"cron": "@daily", "input": {"text": 5}}, "InvalidInput"),
    ):
        with pytest.raises((ValueError, Refused), match=said):
            mesh.client.edit_schedule("tick", **changes)
    for action, value, said in (
        ("stop", None, "takes pause, resume"),
        ("edit", [1], "not fields of a schedule"),
        ("edit", {"colour": 1}, "unknown field"),
        ("edit", {"name": "other"}, "cannot be renamed"),
        ("edit", {"zone": "Mars"}, "not a known time zone"),
        ("edit", {"skill": "mesh.schedule"}, "cannot submit another schedule"),
    ):
        with pytest.raises(Refused, match=said):
            mesh.client.send(added["task"], action, value)
    with pytest.raises(Refused, match="UnknownSchedule"):
        mesh.client.pause_schedule("tock")
    assert mesh.client.schedules() == [added]


def test_runs_overlap_by_default(mesh):
    assert mesh.client.schedule(EACH_10_S, slow)["overlap"] == "allow"
    mesh.run(30)
    first, second, _ = runs(mesh)
    assert first["settled"] is None or second["accepted"] < first["settled"]


@FAULTS
def test_skip_leaves_out_the_times_at_which_a_run_is_going(mesh, fault):
    first = mesh.client.schedule(EACH_10_S, slow, {"seconds": 35}, overlap="skip")["next"]
    mesh.run_until(lambda: runs(mesh))
    fault(mesh)
    with pytest.raises(Refused, match=f"Overlap: .*{runs(mesh)[0]['task']}"):
        mesh.client.trigger_schedule("slow")
    mesh.run_until(lambda: len(runs(mesh)) == 2)
    assert [time_of(task) for task in runs(mesh)] == [first, first + 40]
    assert mesh.client.schedules()[0]["skipped"] == 3


@FAULTS
def test_queue_runs_every_time_in_order_and_one_at_a_time(mesh, fault):
    first = int(mesh.client.schedule(EACH_10_S, slow, overlap="queue")["next"])
    mesh.run(45)
    fault(mesh)
    mesh.run(70)
    tasks, (listed,) = runs(mesh), mesh.client.schedules()
    assert [time_of(task) for task in tasks] == list(range(first, first + 50, 10))
    assert all(one["settled"] <= two["accepted"] for one, two in itertools.pairwise(tasks))
    assert listed["fired"] + listed["queued"] == (listed["next"] - first) / 10
    assert tasks[-1]["task"] in listed["waits_for"]


def test_a_pause_holds_queued_times_but_not_triggers(mesh):
    mesh.client.schedule(EACH_10_S, slow, overlap="queue")
    mesh.run_until(lambda: mesh.client.schedules()[0]["queued"] == 2)
    mesh.client.pause_schedule("slow")
    assert mesh.client.trigger_schedule("slow")["queued"] == 3
    mesh.run(60)
    (paused,) = mesh.client.schedules()
    assert (paused["fired"], paused["queued"]) == (2, 2)
    assert mesh.client.resume_schedule("slow")["fired"] == 3


def test_a_full_queue_refuses_triggers_and_its_times_count_as_missed(mesh, monkeypatch):
    for module in (firing, control):
        monkeypatch.setattr(module, "SCHEDULE_QUEUE_LIMIT", 2)
    added = mesh.client.schedule(EACH_10_S, slow, {"seconds": 100}, overlap="queue", missed="all")
    mesh.run(60)
    with pytest.raises(Refused, match="2 runs of 'slow' are queued"):
        mesh.client.trigger_schedule("slow")
    edited = mesh.client.edit_schedule("slow", overlap="allow", input={"seconds": 0})
    times = [time_of(task) for task in runs(mesh)]
    assert times == list(range(int(added["next"]), int(edited["next"]), 10))
    assert len(times) == 6


def test_a_schedule_follows_a_raised_version_unless_it_pins_one():
    newer = Agent("clock")

    @newer.skill(name="tick", version="2")
    async def tick_2(ctx: Context, text: str) -> None:
        ctx.log(f"{text} 2")

    hosts = {"peer-1": [], "peer-2": agent, "peer-3": newer}
    with LocalMesh(peers=3, agents=hosts, seed=6) as mesh:
        mesh.client.schedule(EACH_10_S, tick, {"text": "function"})
        mesh.client.schedule(EACH_10_S, "tick@1", {"text": "pinned"}, name="pinned")
        mesh.kill("peer-2")
        mesh.run(30)
        assert {line.text for line in mesh.logs} == {"function 2"}
        assert "--skill SKILL" in mesh.client.schedules()[0]["waits_for"]
        with pytest.raises(Refused, match="UnknownSkill"):
            mesh.client.trigger_schedule("pinned")
        assert mesh.client.edit_schedule("pinned", zone="Asia/Tokyo")["version"] == "1"
        assert mesh.client.edit_schedule("pinned", skill="tick")["version"] is None
        mesh.run_until(lambda: "pinned 2" in [line.text for line in mesh.logs], 30)
