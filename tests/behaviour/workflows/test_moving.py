"""Waiting runs are moved to another version, if they replay against it."""

import pytest

from mesh import Agent, Context, Refused
from mesh.client.generated import moves
from mesh.testing import LocalMesh

old, new = Agent("old"), Agent("new")
effects = []


def charge(amount: int) -> int:
    effects.append(amount)
    return amount


@old.workflow(name="order", version="1")
async def order_1(ctx: Context, amount: int) -> str:
    ctx.compensate(charge, -amount)
    await ctx.step(charge, amount)
    while await ctx.receive("note") != "ship":
        pass
    return "old"


@new.workflow(name="order", version="2")
async def order_2(ctx: Context, amount: int) -> str:
    await ctx.step(charge, min(amount, 100))
    while await ctx.receive("note") != "ship":
        pass
    return "new"


@old.workflow
async def shop(ctx: Context) -> str:
    return await ctx.call(order_1, amount=1)


@pytest.fixture
def mesh():
    effects.clear()
    with LocalMesh(agents=[old, new], seed=1) as mesh:
        yield mesh


def waiting(mesh, *amounts):
    """Runs of version 1, which the peers accept in turns."""
    runs = [
        mesh.connect(mesh.peers[index % 3]).submit(order_1, amount=amount)
        for index, amount in enumerate(amounts)
    ]
    mesh.run(5)
    return runs


def results(mesh, runs):
    for run in runs:
        mesh.client.send(run.id, "note", "ship")
    return [mesh.client.handle(run.id).result() for run in runs]


def test_runs_that_replay_are_moved_and_the_others_stay(mesh, monkeypatch):
    monkeypatch.setattr(moves, "PAGE", 2)
    runs, shown = waiting(mesh, 1, 500, 3, 4, 5), []
    told = mesh.client.move("order", "2", progress=lambda *counts: shown.append(counts))
    assert sorted(told["moved"]) == sorted(runs[index].id for index in (0, 2, 3, 4))
    (refused,) = told["refused"]
    assert (refused["task"], refused["kind"]) == (runs[1].id, "ReplayMismatch")
    assert "charge(100)" in refused["reason"]
    assert "charge(500)" in refused["reason"]
    assert shown == [(done, 5) for done in range(1, 6)]
    assert mesh.client.move("order", "2")["moved"] == []
    assert results(mesh, runs) == ["new", "old", "new", "new", "new"]
    assert sorted(effects) == [1, 3, 4, 5, 500]


def test_a_dry_run_says_the_same_and_moves_nothing(mesh):
    runs = waiting(mesh, 1, 500)
    told = mesh.client.move(order_1, "2", dry_run=True)
    assert (told["moved"], len(told["refused"]), told["dry_run"]) == ([runs[0].id], 1, True)
    assert results(mesh, runs) == ["old", "old"]


def test_a_move_survives_the_loss_of_the_leader(mesh):
    runs = waiting(mesh, 1, 2)
    mesh.client.move("order", "2")
    mesh.kill("peer-2")
    mesh.run(30)
    assert results(mesh, runs) == ["new", "new"]


def test_a_run_that_goes_on_after_its_replay_is_replayed_again(mesh):
    (run,) = waiting(mesh, 1)
    verbs = []

    def request(verb, arguments):
        verbs.append(verb)
        if verbs.count("move") == 1 and verb == "move":
            mesh.client.send(run.id, "note", "hurry")
            mesh.run(5)
        return mesh.client.ask(verb, arguments)

    told = moves.Move(request, mesh.run, "order", "2", dry_run=False).run("", [run.id], None)
    assert (told["moved"], verbs[1:]) == ([run.id], ["replay", "move", "replay", "move"])


def test_a_run_that_is_running_stays():
    with LocalMesh(agents=[old, new], seed=1, takes={charge: 20}) as mesh:
        waiting(mesh, 1)
        assert [each["kind"] for each in mesh.client.move("order", "2")["refused"]] == ["Running"]


def test_only_the_runs_that_are_named_are_moved(mesh):
    first, second, ended = waiting(mesh, 1, 2, 3)
    results(mesh, [ended])
    other = mesh.client.submit(shop)
    assert mesh.client.move("order", "2", tasks=[])["moved"] == []
    assert mesh.client.move("order@7", "2")["moved"] == []
    assert mesh.client.move("order@7", "2", tasks=first.id)["refused"][0]["kind"] == "OtherVersion"
    told = mesh.client.move("order", "2", tasks=[first.id, ended.id, other.id, "unknown"])
    assert told["moved"] == [first.id]
    assert [each["kind"] for each in told["refused"]] == ["Ended", "OtherSkill", "UnknownTask"]
    assert results(mesh, [first, second]) == ["new", "old"]


def test_a_moved_child_answers_its_parent(mesh):
    parent = mesh.client.submit(shop)
    mesh.run(30)
    (child,) = mesh.client.move("order", "2")["moved"]
    mesh.client.send(child, "note", "ship")
    assert parent.result() == "new"


def test_runs_that_wait_for_an_exclusive_key_are_moved(mesh):
    runs = [mesh.client.options(exclusive="till").submit(order_1, amount=n) for n in (1, 2)]
    mesh.run(10)
    assert len(mesh.client.move("order", "2")["moved"]) == 2
    mesh.run(10)
    assert effects == [1]
    assert results(mesh, runs) == ["new", "new"]


def test_only_a_peer_that_hosts_the_new_version_checks_it():
    with LocalMesh(agents={"peer-1": old, "peer-2": new}, seed=1) as mesh:
        (run,) = waiting(mesh, 1)
        with pytest.raises(Refused, match="peer-1 has no worker that can replay order@2"):
            mesh.client.move("order", "2")
        assert mesh.connect("peer-2").move("order", "2")["moved"] == [run.id]
        assert results(mesh, [run]) == ["new"]


def test_a_run_whose_undo_steps_are_due_stays():
    with LocalMesh(agents=[old, new], seed=1, takes={charge: 20}) as mesh:
        (run,) = waiting(mesh, 1)
        mesh.run(30)
        run.cancel()
        told = mesh.client.move("order", "2")
        assert told["moved"] == []
        assert [each["kind"] for each in told["refused"]] == ["Compensating"]
