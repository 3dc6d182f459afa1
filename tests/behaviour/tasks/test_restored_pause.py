"""A mesh whose partitions were restored with --paused, in virtual time."""

import pytest

from protocols.partitions.storage.store import Change, ChangeRows, Write
from protocols.tasks.placement.pause import PAUSED
from protocols.tasks.rows.tables import register_row
from simulations.world.replica_disks import image_of, replicas_in
from tests.support.agents.bank import agent
from tests.support.local_mesh.token_mesh import TokenMesh


@pytest.fixture
def mesh():
    made = TokenMesh(agents=agent)
    pause = (Change(*register_row(PAUSED, b"\xc3")),)
    for peer in made.world.peers:
        for replica in replicas_in(image_of(peer)):
            peer.disk.store.apply(Write((ChangeRows(replica.record.rows_space, pause),), sync=True))
    with made:
        yield made


def ask(mesh, verb, at="peer-1"):
    return mesh.connect(at).ask(verb, None)


def test_nothing_starts_before_the_resume_even_after_a_failover(mesh, tmp_path):
    client, file = mesh.client, tmp_path / "effects"
    runs = [client.submit("transfer", n=n) for n in range(6)]
    plain = client.submit("tick", file=str(file))
    locked = client.options(exclusive="door").submit("tick", file=str(file))
    unwanted = client.submit("book", owner="ada", n=-1)
    wanted = client.submit("book", owner="ada", n=6)
    client.publish("transfers", {"owner": "auditor", "n": 6})
    client.schedule("*/10 * * * * *", "tick", {"file": str(file)}, name="often")
    mesh.run(5)
    mesh.kill("peer-2")
    mesh.run(10)
    mesh.restart("peer-2")
    mesh.run(10)
    assert not file.exists()
    assert not any(row["attempts"] for row in client.tasks())
    assert "mesh restore --resume" in str(client.why(plain.id))
    client.unschedule("often")
    unwanted.cancel()
    paused = ask(mesh, "restore.status")["paused"]
    assert ask(mesh, "restore.resume") == {"resumed": paused, "missing": []}
    assert [each.result() for each in (*runs, plain, locked, wanted)][:6] == list(range(6))
    mesh.kill("peer-3")
    mesh.run(10)
    for owner in ("ada", "auditor"):
        assert sorted(client.call("booked", owner=owner)) == list(range(7))
    assert file.read_text() == "tick\ntick\n"
    assert ask(mesh, "restore.resume") == {"resumed": [], "missing": []}


def test_a_backlog_that_was_paged_out_during_the_pause_runs_afterwards(mesh, tmp_path):
    file = tmp_path / "effects"
    handles = mesh.client.submit_many("tick", [{"file": str(file)}] * 700)
    mesh.run(1)
    assert not file.exists()
    ask(mesh, "restore.resume")
    assert [each.result() for each in handles] == [None] * 700


def test_a_resume_names_the_partitions_that_it_could_not_reach(mesh):
    paused = ask(mesh, "restore.status")["paused"]
    mesh.partition(["peer-1"], ["peer-2", "peer-3"])
    assert ask(mesh, "restore.resume") == {"resumed": [], "missing": paused}
    mesh.heal()
    mesh.run(15)
    ask(mesh, "restore.resume")
    assert ask(mesh, "restore.status") == {"paused": [], "missing": []}
