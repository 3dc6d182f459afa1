"""Real peers near their disk quota: they warn, then refuse, lose nothing, and recover."""

import contextlib
from pathlib import Path

from mesh.telemetry.prometheus import MeshCollector, text
from tests.support.processes.rig import RUNNING, LocalMesh, until, until_done
from tests.system.processes.storage.filling import PAYLOAD, submit_until_refused


def space_findings(mesh):
    rows = mesh.cli("doctor", expect=None).rows
    return {row["subject"]: row for row in rows if row["check"] == "space"}


def test_one_full_peer_stops_new_work_until_its_quota_is_raised(tmp_path: Path) -> None:
    mesh = LocalMesh(tmp_path / ".mesh")
    RUNNING.append(mesh)
    try:
        mesh.create(3)
        mesh.folder.update_peer("peer-3", disk_quota=64_000_000)
        mesh.up()
        assert [row["level"] for row in space_findings(mesh).values()] == ["ok"] * 3
        with mesh.client("peer-1") as client:
            accepted, refused = submit_until_refused(client)
        assert (refused.kind, refused.outcome_unknown) == ("NoSpace", False)
        assert "peer-3" in refused.message
        assert "its quota of 61 MiB" in refused.message
        assert len(accepted) > 50

        # Close to the threshold, the compaction of a log may still lower the level.
        mesh.cli("down", "peer-3")
        mesh.cli("up", "--detach", "--quota", "32MB")
        until(lambda: mesh.status("peer-1")["short_of_space"], "the level to spread")
        with mesh.client("peer-1") as client:
            again = client.options(key="job-0", delay=3600)
            assert again.submit("echo", number=0, payload=PAYLOAD).id == accepted[0]
        assert "NoSpace" in mesh.cli("submit", "echo", expect=1).err
        found = space_findings(mesh)
        assert [row["level"] for row in found.values()] == ["ok", "ok", "problem"]
        assert "--quota" in found["peer-3"]["remedy"]
        (other,) = mesh.status("peer-1")["short_of_space"]
        assert (other["name"], other["level"]) == ("peer-3", "full")
        logged = mesh.cli("logs", "--level", "warning").rows
        changes = [row["space"] for row in logged if row["event"] == "partitions.space-changed"]
        assert changes[-1] == "full"
        with contextlib.closing(MeshCollector(mesh.path)) as collector:
            metrics = text(collector)
        assert 'mesh_store_space_level{peer="peer-1"} 0.0' in metrics
        assert 'mesh_store_space_level{peer="peer-3"} 2.0' in metrics
        assert 'mesh_store_limit_bytes{peer="peer-3"} 3.2e+07' in metrics

        mesh.cli("down", "peer-3")
        mesh.cli("up", "--detach", "--quota", "1GB")
        until(lambda: not mesh.status("peer-1")["short_of_space"], "the level to clear")
        assert mesh.status("peer-3")["space"]["limit"] == 10**9
        with mesh.client("peer-1") as client:
            assert until_done(client, client.submit("echo", a=1).id)["result"] == {"a": 1}
            assert all(client.task(task)["task"] == task for task in accepted)
    finally:
        mesh.down()
        RUNNING.remove(mesh)
