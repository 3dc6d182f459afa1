"""What real peers do when their disks fail them."""

import sqlite3
from contextlib import closing

import pytest

from mesh.storage.store.reader import StoreReader
from mesh.storage.store.tables import prefix_of
from protocols.partitions.storage.layout import read_replicas
from tests.support.processes.rig import local_mesh, until


def test_a_peer_whose_store_is_deleted_stops_and_says_why(tmp_path):
    with local_mesh(tmp_path, 1) as mesh:
        place = mesh.folder.peer_folder("peer-1")
        place.store.unlink()
        assert mesh.cli(
            "call", "echo", "text=x", "--key", "one", "--timeout", "3", expect=None
        ).status
        until(lambda: place.running_pid() is None, "the peer to stop")
        assert "partitions.db was deleted" in mesh.cli("probe", "ready", expect=1).row["why"]
        assert "partitions.db was deleted" in mesh.cli("doctor", expect=1).out


@pytest.mark.slow
def test_a_peer_that_stopped_on_damage_gets_new_replicas_at_its_next_start(tmp_path):
    with local_mesh(tmp_path, 3) as mesh:
        place = mesh.folder.peer_folder("peer-2")
        with mesh.client() as client:
            for number in range(60):
                client.options(key=f"{number}-key").call("echo", text="x")
        mesh.cli("doctor", expect=None)  # Its comparison waits until the rows are applied.
        mesh.cli("down", "peer-2")
        with closing(StoreReader(place.store)) as reader:
            spaces = [(prefix_of(each.rows_space),) for each in read_replicas(reader)]
        with closing(sqlite3.connect(place.store)) as file, file:
            file.executemany("UPDATE rows SET crc = 0 WHERE substr(key, 1, 8) = ?", spaces)
        mesh.cli("up", "--detach", expect=None)
        until(lambda: (place.path / "damaged").exists() and not place.running_pid(), "it to stop")
        mesh.up()
        until(lambda: all(row["healthy"] for row in mesh.cli("partitions").rows), "new replicas")
        levels = {
            row.get("check"): row.get("level") for row in mesh.cli("doctor", expect=None).rows
        }
        assert (levels["checksums"], levels["disk-damage"]) == ("ok", "warning")
        assert len(mesh.cli("tasks", "--limit", "100").rows) == 60
