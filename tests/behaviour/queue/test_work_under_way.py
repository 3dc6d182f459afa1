"""What pauses and queue ages do to work that has left its leader's queue."""

import pytest

from mesh.runtime.local_server.tasks import pauses as service
from protocols.tasks.operations import pause as replication
from tests.behaviour.queue.depot import started


@pytest.mark.parametrize(("is_one_way", "peers"), [(False, 1), (True, 1), (True, 3)])
def test_a_paused_run_calls_no_more_actors_and_keeps_their_order(start, is_one_way, peers):
    mesh = start(peers, pack=2)
    run = mesh.client.submit("fills", is_one_way=is_one_way)
    mesh.run_until(lambda: bool(started))
    mesh.client.pause(run.id)
    mesh.run(5)
    if peers > 1:
        mesh.kill(mesh.client.task(run.id)["custodian"])
        mesh.run(8)
    assert mesh.client.call("items", name="a") == []
    mesh.client.resume(run.id)
    run.result()
    mesh.run(5)
    assert mesh.client.call("items", name="a") == [*range(60)]


def test_the_pause_of_a_skill_holds_a_workflow_that_only_makes_calls(start):
    mesh = start(1, pack=0.2)
    run = mesh.client.submit("packs")
    mesh.run_until(lambda: bool(started))
    mesh.client.pause(skill="packs")
    mesh.run(20)
    assert len(started) <= 2
    assert mesh.client.call("pack", n=99) == 99
    mesh.client.resume(skill="packs")
    run.result()
    assert sorted(started) == [*range(10), 99]


def test_a_workflow_that_is_paused_in_a_short_wait_takes_no_further_step(start):
    mesh = start(1)
    run = mesh.client.submit("naps")
    mesh.run(1)
    mesh.client.pause(run.id)
    mesh.run(10)
    assert not started
    mesh.client.resume(run.id)
    run.result()
    assert started == ["awake"]


def test_a_pause_takes_back_the_attempts_that_are_queued_at_a_host(start):
    mesh = start(1, pack=8)
    tasks = [mesh.client.options(to="peer-1").submit("pack", n=n) for n in range(3)]
    mesh.run(3)
    assert mesh.client.why(tasks[2].id)["waits_for"].endswith("where its attempt is queued")
    mesh.client.pause(skill="pack")
    mesh.run(30)
    assert started == [0]
    mesh.client.resume(skill="pack")
    assert [each.result() for each in tasks] == sorted(started)


def test_the_age_of_a_queue_includes_the_wait_at_a_host(start):
    mesh = start(1, fresh=10)
    tasks = [mesh.client.options(to="peer-1").submit("fresh", n=n) for n in range(3)]
    mesh.run(35)
    assert [mesh.client.task(each.id)["state"] for each in tasks] == ["done", "expired", "expired"]
    assert started == [0]


def test_an_actor_that_waits_for_a_paused_skill_is_no_deadlock(start):
    mesh = start(1, pack=20)
    mesh.client.pause(skill="pack")
    mesh.client.submit("restock", name="a")
    caller = mesh.client.submit("hand_over", name="b", other="a")
    mesh.run(110)
    mesh.client.resume(skill="pack")
    caller.result()
    assert mesh.client.call("items", name="a") == [99]


@pytest.mark.parametrize("is_nested", [False, True])
def test_cancelling_a_paused_run_runs_its_undo_steps(start, is_nested):
    mesh = start(1)
    submit = mesh.client.submit
    run = submit("relay", target="twice", inputs={"n": 1}) if is_nested else submit("twice", n=1)
    mesh.run(10)
    mesh.client.pause(run.id)
    run.cancel()
    mesh.run(5)
    assert started == [1, "undone"]


def test_the_pauses_of_ended_runs_make_room_in_a_full_table(start, monkeypatch):
    for module in (replication, service):
        monkeypatch.setattr(module, "PAUSES_LIMIT", 2)
    client = start(1).client
    ended, still_open = [client.submit("twice", n=n) for n in range(2)]
    client.pause(ended.id)
    client.pause(still_open.id)
    client.cancel(ended.id, force=True)
    client.pause(skill="pack")
    assert [row.get("task") for row in client.paused()] == [still_open.id, None]
    client.cancel(still_open.id, force=True)


def test_an_autoscaler_sees_no_backlog_in_paused_tasks(start):
    mesh = start(1, pack=2)
    client = mesh.client

    def counts(skill):
        mesh.run(15)
        (row,) = client.ask("backlog", {"skill": skill})["skills"]
        return row["backlog"], row["oldest_seconds"], row["paused"]

    run = client.submit("ship", first=0, count=20)
    mesh.run(1)
    client.pause(run.id)
    assert counts("pack") == (0, 0, 19)
    client.pause(skill="pack")
    client.pause(actor="shelf")
    for n in range(20):
        client.submit("pack", n=n)
        client.submit("put", name=str(n), n=n)
    assert (counts("pack"), counts("put")) == ((0, 0, 39), (0, 0, 20))
