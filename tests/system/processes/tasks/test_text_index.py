"""A text index on real peers, whose leader is killed as soon as the runs have ended."""

import sqlite3
from contextlib import closing

from tests.support.processes.rig import AGENTS, LocalMesh, until

AGENT = str(AGENTS / "indexed.py")
RUNS = 1700


def found(mesh, text):
    return [row["task"] for row in mesh.cli("tasks", "--text", text, "--all").rows]


def test_runs_are_found_through_the_index_after_its_leader_was_killed(tmp_path):
    mesh = LocalMesh(tmp_path / ".mesh")
    try:
        mesh.cli("up", "-n", "3", "--partitions", "1", "--agents", AGENT, "--detach")
        inputs = [{"ticket": f"T-{n}.", "text": f"東京 Straße {n * 7919}"} for n in range(RUNS)]
        with mesh.client() as client:
            runs = client.submit_many("reply", inputs)
            for run in runs:
                run.result(120)
            mesh.kill(client.task(runs[0].id)["custodian"])
        until(lambda: found(mesh, "t-7.") == [runs[7].id], "a new leader to find the run")
        assert found(mesh, '京 STRASSE 7919"') == [runs[1].id]
        wanted = {run.id for n, run in enumerate(runs) if str(n).startswith("11")}
        assert sorted(found(mesh, "T-11")) == sorted(wanted)
        mesh.cli("erase", runs[7].id)
        assert found(mesh, "t-7.") == []
    finally:
        mesh.down()
    assert max(map(slices_in, mesh.path.glob("peers/*/partitions.db"))) >= 256


def slices_in(store):
    with closing(sqlite3.connect(store)) as database:
        keys = [key for (key,) in database.execute("SELECT key FROM rows")]
    return sum(b"x/" in key and b"b\0" in key for key in keys)
