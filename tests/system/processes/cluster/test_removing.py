"""Peers that leave their folder for good, after a mesh was made larger than it has to be."""

import signal
from pathlib import Path

import pytest

from mesh.client import Refused
from mesh.local.ipc.one_shot_request import ask
from mesh.storage import authorities
from protocols.credentials import decode_chain
from protocols.identity import peer_of_text
from protocols.tasks.ids import local_hint_of
from tests.support.processes.rig import (
    PATIENCE_S,
    STARTING_S,
    LocalMesh,
    local_mesh,
    until,
    until_done,
)

FAILED = 1


@pytest.mark.slow
def test_a_peer_that_is_removed_finishes_its_work_and_is_missed_by_nobody(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 2) as mesh:
        mesh.cli("up", "-n", "3", "--detach")
        gone = mesh.folder.peer("peer-3")
        with mesh.client("peer-3") as client:
            tasks = [client.submit("sleep", seconds=0.3) for _ in range(20)]
            row = mesh.cli("remove", "peer-3").row
            assert row == {
                "name": "peer-3",
                "id": gone.id,
                "folder": str(mesh.folder.peer_folder("peer-3").path),
            }
        assert mesh.names() == ["peer-1", "peer-2"]
        checks = mesh.cli("doctor").rows
        assert not [check for check in checks if "peer-3" in str(check)]
        assert not mesh.pid("peer-3")
        mesh.cli("up", "--detach")
        assert mesh.names() == ["peer-1", "peer-2"]
        # What it did is in its folder, and it may come back with it.
        mesh.cli("up", "-n", "3", "--detach")
        assert mesh.folder.peer("peer-3").id == gone.id
        with mesh.client("peer-3") as client:
            assert {client.task(task.id)["state"] for task in tasks} == {"done"}


@pytest.mark.slow
def test_a_peer_that_would_be_missed_is_not_removed(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 2) as mesh:
        assert "needs at least one" in mesh.cli("remove", "peer-1", "peer-2", expect=FAILED).err
        assert "mesh remove peer-2" in mesh.cli("up", "-n", "1", "--detach", expect=2).err
        mesh.kill("peer-2")
        assert "is not running" in mesh.cli("remove", "peer-2", expect=FAILED).err
        assert mesh.names() == ["peer-1", "peer-2"]


def replicas(mesh: LocalMesh) -> set[str]:
    return {name for row in mesh.cli("partitions").rows for name in row["replicas"]}


@pytest.mark.slow
def test_all_peers_are_replaced_one_by_one_and_no_task_or_replica_is_left_behind(
    tmp_path: Path,
) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        with mesh.client() as client:
            tasks = [client.options(key=f"{n}").submit("echo", n=n).id for n in range(20)]
        mesh.cli("up", "-n", "5", "--detach")
        mesh.cli("electors", "add", "peer-4", "peer-5")
        for name in ("peer-1", "peer-2", "peer-3"):
            mesh.cli("remove", name)
            assert replicas(mesh) == set(mesh.names())
        with mesh.client() as client:
            assert [until_done(client, task)["result"]["n"] for task in tasks] == list(range(20))


@pytest.mark.slow
def test_commands_that_would_cost_a_majority_are_refused(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 1) as mesh:
        assert "add another peer" in mesh.cli("revoke", "peer-1", expect=FAILED).err
        mesh.cli("up", "-n", "3", "--detach")
        mesh.kill("peer-3")
        until(lambda: mesh.status("peer-1")["alive"] == mesh.status("peer-2")["alive"] == 2, "news")
        for verb in ("drain", "remove", "revoke"):
            assert "no majority: start peer-3" in mesh.cli(verb, "peer-2", expect=FAILED).err
        serial = decode_chain(mesh.folder.peer_folder("peer-2").credential.read_bytes())[2].serial
        refusal = mesh.cli("revoke", "--serial", str(serial), expect=FAILED).err
        assert "credentials of peer-2, and" in refusal
        assert "no majority" in refusal
        assert mesh.status("peer-2")["state"] == "alive"
        mesh.cli("remove", "peer-3", "--force")
        assert replicas(mesh) == {"peer-1", "peer-2"}


@pytest.mark.slow
@pytest.mark.parametrize("by_serial", [False, True])
def test_a_revocation_does_not_count_on_a_peer_that_has_just_stopped_answering(
    tmp_path: Path, by_serial: bool
) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        serial = decode_chain(mesh.folder.peer_folder("peer-2").credential.read_bytes())[2].serial
        subject = ["--serial", str(serial)] if by_serial else ["peer-2"]
        mesh.signal("peer-3", signal.SIGSTOP)
        try:
            assert "no majority" in mesh.cli("revoke", *subject, expect=FAILED).err
        finally:
            mesh.signal("peer-3", signal.SIGCONT)
        assert not ask(mesh.socket("peer-1"), "trust", timeout_s=PATIENCE_S)["revocations"]


@pytest.mark.slow
def test_doctor_says_how_to_go_on_after_a_voter_was_revoked(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        revoked = mesh.cli("revoke", "peer-3").row["id"]
        until(lambda: all(row["silent"] for row in mesh.cli("partitions").rows), "its silence")
        for row in mesh.cli("partitions").rows:
            assert row["revoked"] == [row["names"][revoked]]
        findings = mesh.cli("doctor", expect=None).rows
        (remedy,) = {row["remedy"] for row in findings if row["check"] == "copies"}
        assert remedy.startswith("add a peer")
        assert "`mesh remove" in remedy
        until(lambda: mesh.folder.peer_folder("peer-3").running_pid() is None, "it to stop")
        mesh.cli("remove", "peer-3")
        assert {len(row["voters"]) for row in mesh.cli("partitions").rows} == {1}


@pytest.mark.slow
@pytest.mark.parametrize("command", ["revoke peer-3", "remove peer-3 --force"])
def test_a_drain_that_waits_for_a_lost_peer_names_a_command_that_ends_the_wait(
    tmp_path: Path, command: str
) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        with mesh.client("peer-1") as client:
            task = client.options(key="kept").submit("echo", n=1).id
        # A frozen peer counts as up for some seconds, so the drain is not refused.
        mesh.signal("peer-3", signal.SIGSTOP)
        ask(mesh.socket("peer-2"), "drain", timeout_s=PATIENCE_S)
        mesh.kill("peer-3")
        until(lambda: f"`mesh {command}`" in mesh.cli("drain", "peer-2").row["blocked"], "advice")
        mesh.cli(*command.split())
        mesh.cli("drain", "peer-2", "--wait", "--timeout", str(PATIENCE_S))
        assert replicas(mesh) == {"peer-1"}
        with mesh.client("peer-1") as client:
            assert until_done(client, task)["result"]["n"] == 1


@pytest.mark.slow
def test_the_only_peer_that_is_up_drains_only_if_it_is_the_last_one(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        mesh.cli("down")
        mesh.start(["peer-1"])
        until(lambda: mesh.cli("peers", expect=None).rows[0]["state"] == "alive", "it to start")
        for verb in ("drain", "remove", "revoke"):
            assert "no majority: start" in mesh.cli(verb, "peer-1", expect=FAILED).err
        mesh.cli("up", "--detach")
        for name in mesh.names():
            mesh.cli("drain", name)
        drains = [mesh.cli("drain", name, "--wait") for name in mesh.names()]
        (last,) = [each for each in drains if each.row["only_copy"]]
        assert "has the only copy" in last.err


@pytest.mark.slow
def test_the_only_voter_hands_over_its_partitions_before_it_is_revoked(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 1) as mesh:
        mesh.cli("up", "-n", "2", "--detach")
        with mesh.client() as client:
            task = client.options(key="once").submit("echo", n=1).id
        mesh.cli("revoke", "peer-1")
        until(lambda: not mesh.pid("peer-1"), "it to end")
        with mesh.client() as client:
            assert until_done(client, task)["result"] == {"n": 1}


@pytest.mark.slow
@pytest.mark.parametrize("is_started", [True, False])
def test_a_peer_that_was_revoked_while_it_was_down_stops_nobody_and_can_be_replaced(
    tmp_path: Path, is_started: bool
) -> None:
    with local_mesh(tmp_path, 4) as mesh:
        mesh.kill("peer-4")
        mesh.cli("revoke", "peer-4")
        if is_started:
            mesh.cli("down")
            started = mesh.cli("up", "--detach", timeout_s=STARTING_S)
            assert "Run `mesh remove peer-4`" in started.err
            assert [peer["name"] for peer in started.row["peers"]] == mesh.names()[:3]
            until(lambda: not mesh.pid("peer-4"), "the revoked peer to end")
        # These commands have waits of their own that are as long as `PATIENCE_S`, or longer.
        mesh.cli("remove", "peer-4", timeout_s=STARTING_S)
        assert mesh.cli("up", "-n", "4", "--detach", timeout_s=STARTING_S).row["converged"]
        assert mesh.names() == ["peer-1", "peer-2", "peer-3", "peer-5"]


@pytest.mark.slow
def test_draining_the_only_elector_gives_a_warning(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 1) as mesh:
        mesh.cli("up", "-n", "3", "--detach")
        assert "elector" not in mesh.cli("drain", "peer-3", "--wait").err
        assert "peer-1 is the only elector" in mesh.cli("drain", "peer-1", "--wait").err
        mesh.cli("down", "peer-1", "peer-3")
        mesh.cli("up", "--detach")
        mesh.cli("electors", "replace", "peer-1", "peer-2")
        assert "elector" not in mesh.cli("drain", "peer-1", "--wait").err


@pytest.mark.slow
def test_stopping_peers_changes_no_membership(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        mesh.cli("down", "peer-1")
        rows = mesh.cli("partitions", expect=None).rows
        assert {row["leader"] for row in rows} <= {"peer-2", "peer-3"}
        assert {len(row["voters"]) for row in rows} == {3}


@pytest.mark.slow
def test_removing_the_last_peer_is_refused_before_it_drains(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 2) as mesh:
        mesh.cli("drain", "peer-2", "--wait")
        assert "is not removed" in mesh.cli("remove", "peer-1", expect=FAILED).err
        assert mesh.status("peer-1")["state"] == "alive"


@pytest.mark.slow
def test_a_peer_ends_when_the_serial_of_its_credential_is_revoked(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        serial = decode_chain(mesh.folder.peer_folder("peer-3").credential.read_bytes())[2].serial
        statement = authorities.root(mesh.folder, None).revocation(b"", serial, "")
        # With the issuer's key at hand, the peer would renew its credential instead.
        (mesh.path / "issuer.key").unlink()
        ask(mesh.socket("peer-1"), "proclaim", {"statement": statement}, timeout_s=PATIENCE_S)
        until(lambda: not mesh.pid("peer-3"), "it to end")
        assert "the credential was revoked" in mesh.log("peer-3")


@pytest.mark.slow
def test_a_local_id_is_unknown_if_its_keeper_has_been_removed_since_it_was_made(
    tmp_path: Path,
) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        mesh.cli("up", "-n", "5", "--detach")
        keeper = peer_of_text(mesh.folder.peer("peer-4").id)
        forgotten, later = ("a" * 15 + local_hint_of(keeper, boot) for boot in (1, 2))
        mesh.cli("remove", "peer-4")
        mesh.cli("task", forgotten, expect=FAILED)
        mesh.cli("down")
        mesh.cli("up", "-n", "6", "--detach")
        mesh.cli("down", "peer-4")
        with mesh.client("peer-6") as newcomer:
            for task, kind in ((forgotten, "UnknownTask"), (later, "Unavailable")):
                with pytest.raises(Refused) as refused:
                    newcomer.task(task)
                assert refused.value.kind == kind


@pytest.mark.parametrize("words", [("drain", "--wait"), ("remove",)])
def test_a_shrinking_mesh_names_its_only_voter_and_then_its_single_copy(
    tmp_path: Path, words: tuple[str, ...]
) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        mesh.cli("electors", "remove", "peer-1", "peer-2")
        said = mesh.cli(*words, "peer-1").err
        with mesh.client("peer-3") as client:
            (voter,) = {name for row in client.ask("partitions") for name in row["voters"]}
        assert f"peer-2 and peer-3 are left, and {voter} is the only voter" in said
        assert "a single copy, on the disk of peer-3" in mesh.cli(*words, "peer-2").err
