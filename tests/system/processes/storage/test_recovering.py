"""Real peers whose disks are wiped, copied or lost for good."""

import contextlib
import shutil
import sqlite3
from pathlib import Path

import pytest

from mesh.runtime.process.serve_file import Serving
from mesh.storage.store.copied_folder import recover_copied_folder
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.tables import prefix_of
from protocols.partitions.storage.layout import read_replicas
from tests.support.processes.keepers import KEPT, lose, marks, until_ended
from tests.support.processes.rig import PATIENCE_S, LocalMesh, local_mesh, start_serving, until

pytestmark = pytest.mark.slow

FAILED = 1
TASKS = 12
ALL = list(range(16))


def submit_keyed(mesh: LocalMesh) -> list[str]:
    with mesh.client() as client:
        tasks = [client.options(key=f"key-{n}").submit("echo", n=n) for n in range(TASKS)]
        assert [task.result(PATIENCE_S) for task in tasks] == [{"n": n} for n in range(TASKS)]
    return [task.id for task in tasks]


def assert_kept(mesh: LocalMesh, tasks: list[str]) -> None:
    assert [until_ended(mesh.client, task) for task in tasks] == [{"n": n} for n in range(TASKS)]
    assert submit_keyed(mesh) == tasks


def until_caught_up(mesh: LocalMesh) -> None:
    with mesh.client() as client:
        until(
            lambda: not any(any(row["lag"].values()) for row in client.ask("partitions")),
            "all replicas to catch up",
        )


def wipe(mesh: LocalMesh, name: str) -> None:
    """Kill a peer and delete its data, but not its keys."""
    mesh.kill(name)
    for file in mesh.folder.peer_folder(name).path.glob("*.db*"):
        file.unlink()


def replace_by_a_copy(path: Path) -> None:
    original = path.rename(path.with_name("original"))
    shutil.copytree(original, path)


def test_a_new_mesh_has_the_wanted_partitions_and_is_safe_from_its_first_task(
    tmp_path: Path,
) -> None:
    mesh = LocalMesh(tmp_path / ".mesh")
    try:
        assert "3 or 5" in mesh.cli("up", "--replicas", "4", "--detach", expect=2).err
        assert not mesh.path.exists()
        mesh.cli("up", "-n", "3", "--partitions", "2", "--detach")
        with mesh.client() as client:
            assert client.submit("echo", n=1).copies >= 2
        assert [len(row["replicas"]) for row in mesh.cli("partitions").rows] == [3, 3]
        assert "no effect" in mesh.cli("up", "--partitions", "8", "--detach").err
    finally:
        mesh.down()


def test_a_peer_that_starts_alone_does_not_take_the_mesh_for_empty(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        submit_keyed(mesh)
        mesh.cli("down")
        process = start_serving(mesh, "peer-1", Serving())
        try:
            assert "partitions 0-15 did not answer" in mesh.cli("tasks", "--all", expect=4).err
            with mesh.client() as client:
                assert client.schedules().unanswered == ["partitions 0-15"]
        finally:
            process.terminate()
            process.communicate(timeout=PATIENCE_S)


def test_peers_that_are_wiped_one_after_the_other_lose_nothing(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        tasks = submit_keyed(mesh)
        for name in mesh.names():
            wipe(mesh, name)
            mesh.up()
        assert_kept(mesh, tasks)


def test_the_survivor_of_three_recovers_and_says_what_may_be_lost(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        tasks = submit_keyed(mesh)
        assert mesh.cli("recover").row == {"recovered": [], "partitions": [], "may_be_lost": []}
        until_caught_up(mesh)
        lose(mesh, "peer-1")
        lose(mesh, "peer-2")
        until(lambda: mesh.status("peer-3")["alive"] == 1, "their deaths to be known")
        planned = mesh.cli("recover", "--dry-run").row
        assert planned["recovered"] == []
        assert {row["source"] for row in planned["partitions"]} == {"peer-3"}
        ran = mesh.cli("recover")
        done = ran.row
        assert done["recovered"] == ALL
        assert "only at peer-1, peer-2" in done["may_be_lost"][0]
        for name in ("peer-1", "peer-2"):
            assert f"mesh revoke {name}" in ran.err
            mesh.cli("revoke", name, expect=int(name == "peer-1"))  # peer-2 cannot store it.
        assert_kept(mesh, tasks)


@pytest.mark.parametrize("is_survivor_late", [False, True])
def test_a_lost_majority_that_starts_after_a_recovery_runs_nothing_again(
    tmp_path: Path, is_survivor_late: bool
) -> None:
    ran, gate, lost = tmp_path / "ran", tmp_path / "gate", ["peer-1", "peer-2"]
    with local_mesh(tmp_path, 3, [KEPT]) as mesh:
        with mesh.client("peer-3") as client:
            given = {"path": str(ran), "gate": str(gate)}
            tasks = [
                client.options(key=f"key-{n}").submit("numbered", number=n, **given).id
                for n in range(200)
            ]
        until_caught_up(mesh)
        for name in lost:
            mesh.kill(name)
        until(lambda: mesh.status("peer-3")["alive"] == 1, "their deaths to be known")
        assert mesh.cli("recover").row["recovered"] == ALL
        gate.touch()
        results = [until_ended(mesh.client, task) for task in tasks]
        before = len(marks(ran))
        if is_survivor_late:
            mesh.kill("peer-3")
            mesh.start(lost)
            mesh.converge(lost)
            assert not any(row["leader"] for row in mesh.cli("partitions", expect=None).rows)
        mesh.up()
        assert [until_ended(mesh.client, task) for task in tasks] == results
        assert len(marks(ran)) == before


def test_the_learner_of_two_is_promoted_and_the_old_voter_comes_back_as_its_copy(
    tmp_path: Path,
) -> None:
    with local_mesh(tmp_path, 2) as mesh:
        tasks = submit_keyed(mesh)
        until_caught_up(mesh)
        (voter,) = {row["leader"] for row in mesh.cli("partitions").rows}
        (learner,) = set(mesh.names()) - {voter}
        mesh.kill(voter)
        until(lambda: mesh.status(learner)["alive"] == 1, "its death to be known")
        assert mesh.cli("recover").row["recovered"] == ALL
        assert_kept(mesh, tasks)
        mesh.up()
        rows = mesh.cli("partitions").rows
        assert {(row["leader"], len(row["replicas"])) for row in rows} == {(learner, 2)}


def test_a_lost_peer_whose_folder_cannot_be_written_is_named(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        until_caught_up(mesh)
        for name in ("peer-2", "peer-3"):
            mesh.kill(name)
        mesh.folder.peer_folder("peer-2").missed_recovery.mkdir()
        until(lambda: mesh.status("peer-1")["alive"] == 1, "their deaths to be known")
        ran = mesh.cli("recover")
        assert ran.row["recovered"] == ALL
        assert list(ran.row["partitions"][0]["unwritable"]) == ["peer-2"]
        assert ran.err.count("could not be recorded in the folder of peer-2") == 1
        again = mesh.cli("recover")
        assert again.row == {"recovered": [], "partitions": [], "may_be_lost": []}
        assert again.err.count("could not be recorded in the folder of peer-2") == 1
        mesh.folder.peer_folder("peer-2").missed_recovery.rmdir()
        assert "could not be recorded" not in mesh.cli("recover").err
        assert mesh.folder.peer_folder("peer-2").missed_recovery.is_file()


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_peer_that_was_lost_in_a_full_restart_can_be_revoked(tmp_path: Path, is_removed) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        tasks, lost = submit_keyed(mesh), mesh.folder.peer("peer-3").id
        until_caught_up(mesh)
        mesh.kill_all()
        shutil.rmtree(mesh.folder.peer_folder("peer-3").path)
        mesh.start(["peer-1", "peer-2"])
        assert_kept(mesh, tasks)
        if is_removed:
            mesh.cli("remove", "peer-3", "--force")
            assert f"peer-3 ({lost})" in mesh.cli("doctor", expect=FAILED).out
        assert lost in mesh.cli("revoke", lost if is_removed else "peer-3").out


def damage_rows(path: Path, partition: int) -> None:
    """Add a row with a wrong checksum to a replica in the store of a stopped peer."""
    with contextlib.closing(StoreReader(path)) as store:
        (space,) = [each.rows_space for each in read_replicas(store) if each.partition == partition]
    with contextlib.closing(sqlite3.connect(path)) as database, database:
        row = prefix_of(space) + b"damaged", 0, b"value"
        database.execute("INSERT INTO rows (key, crc, value) VALUES (?, ?, ?)", row)


def test_a_damaged_retired_replica_is_named_and_its_peer_stays_up(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 2) as mesh:
        until_caught_up(mesh)
        mesh.kill_all()
        place = mesh.folder.peer_folder("peer-1")
        damage_rows(place.store, 3)
        (place.path / "journal.stamp").unlink()
        mesh.start(["peer-1"])
        mesh.converge(["peer-1"])
        pid = mesh.pid("peer-1")
        planned = mesh.cli("recover", "--dry-run").row
        assert [row["partition"] for row in planned["partitions"] if row["damaged"]] == [3]
        assert not any("peer-1" in row["absent"] for row in planned["partitions"])
        assert "partitions 3 that only peer-1 had" in planned["may_be_lost"][1]
        assert "an undamaged replica of the partitions 3" in mesh.cli("recover", expect=FAILED).err
        assert mesh.cli("recover", "--allow-empty").row["recovered"] == [3]
        submit_keyed(mesh)
        assert mesh.pid("peer-1") == pid


def test_partitions_without_a_replica_start_empty_only_if_that_is_allowed(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 1) as mesh:
        wipe(mesh, "peer-1")
        mesh.up()
        assert "--allow-empty" in mesh.cli("recover", expect=FAILED).err
        assert mesh.cli("recover", "--allow-empty").row["recovered"] == ALL
        submit_keyed(mesh)


@pytest.mark.parametrize("count", [2, 4])
def test_a_copied_folder_comes_up_with_its_tasks(tmp_path: Path, count: int) -> None:
    with local_mesh(tmp_path, count) as mesh:
        tasks = submit_keyed(mesh)
        mesh.cli("down")
        replace_by_a_copy(mesh.path)
        assert "recovered" in mesh.cli("up", "--detach").err
        assert all(row["healthy"] for row in mesh.cli("partitions").rows)
        assert_kept(mesh, tasks)


@pytest.mark.parametrize("is_copy", [False, True])
def test_a_single_served_peer_has_its_tasks_after_a_copy_or_a_change_of_mode(
    tmp_path: Path, is_copy: bool
) -> None:
    with local_mesh(tmp_path, 1) as mesh:
        tasks = submit_keyed(mesh)
        mesh.cli("down")
        if is_copy:
            replace_by_a_copy(mesh.path)
        (mesh.folder.peer_folder("peer-1").path / "journal.stamp").chmod(0o640)
        process = start_serving(mesh, "peer-1", Serving())
        try:
            assert_kept(mesh, tasks)
        finally:
            process.terminate()
            _, said = process.communicate(timeout=PATIENCE_S)
        assert ("recovered" in said) == is_copy


def test_a_recovery_names_the_separately_founded_peers_that_it_leaves_out(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 1) as mesh:
        home = mesh.folder.peer_folder("peer-1").path
        mesh.cli("down")
        shutil.copytree(home, tmp_path / "backup")
        mesh.cli("up", "-n", "2", "--detach")
        until_caught_up(mesh)
        mesh.cli("down")
        shutil.rmtree(home)
        shutil.copytree(tmp_path / "backup", home)
        # The backup is restored on a host of its own, which does not see the other store.
        store = mesh.folder.peer_folder("peer-2").store
        elsewhere = store.rename(tmp_path / "store")
        assert recover_copied_folder(mesh.folder)
        elsewhere.rename(store)
        mesh.start(mesh.names())
        until(lambda: mesh.cli("peers", expect=None).rows[1]["state"] == "alive", "it to start")
        with mesh.client("peer-2") as client:

            def left_out() -> list[list[str]]:
                return [row["separate"] for row in client.ask("recover", {"dry_run": True})]

            until(lambda: left_out() == [["peer-1"]] * len(ALL), "the split to be known")
