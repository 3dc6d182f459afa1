"""Real peers whose credentials lack the right to hold replicas."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes.rig import RUNNING, LocalMesh, finish, start_cli, until

FAILED, USAGE = 1, 2


@pytest.fixture
def folders(tmp_path: Path) -> Iterator[tuple[LocalMesh, LocalMesh]]:
    """anna has two peers with the right, and bert has joined without it."""
    anna, bert = LocalMesh(tmp_path / "anna"), LocalMesh(tmp_path / "bert")
    RUNNING.extend((anna, bert))
    try:
        anna.create(2)
        anna.up()
        invitation = anna.cli("invite", "--no-replicas").row
        assert invitation["may_hold_replicas"] is False
        bert.cli("join", invitation["token"], "--name", "bert")
        bert.cli("up", "--detach")
        until(lambda: anna.state_of("bert", seen_by="peer-1") == "alive", "all to meet")
        yield anna, bert
    finally:
        for mesh in (anna, bert):
            mesh.down()
            RUNNING.remove(mesh)


def assert_healthy_on(mesh: LocalMesh, holders: list[str]) -> None:
    def is_settled() -> bool:
        rows = mesh.cli("partitions").rows
        return all(row["healthy"] and row["replicas"] == holders for row in rows)

    until(is_settled, f"healthy partitions at {holders}")
    for row in mesh.cli("peers").rows:
        has_right = row["name"] in holders
        assert (row["may_hold_replicas"], row["replicas"]) == (has_right, 16 * has_right)
        assert (row["copies"], row["copies_why"]) == (len(holders), None)
    levels = {(row["check"], row["level"]) for row in mesh.cli("doctor", expect=None).rows}
    checks = {"partitions", "copies", "checksums", "events"}
    assert {each for each in levels if each[0] in checks} == {(check, "ok") for check in checks}


@pytest.mark.slow
def test_a_peer_without_the_right_works_and_another_gives_it_up(
    folders: tuple[LocalMesh, LocalMesh],
) -> None:
    anna, bert = folders
    task = bert.cli("call", "echo", "text=hi", "--key", "one", "--to", "bert").row["task"]
    assert bert.cli("renew").row["roles"] == ["peer", "no-replicas"]
    assert_healthy_on(bert, ["peer-1", "peer-2"])
    shown = finish(start_cli("peers", "--dir", str(anna.path))).out
    assert "bert: may not hold replicas" in shown
    assert "may not hold replicas" in bert.cli("recover", expect=FAILED).err
    assert "another host" in bert.cli("backup", str(bert.path / "backups"), expect=FAILED).err
    assert "bert" in anna.cli("backup", str(anna.path / "backups")).row["peers"]
    assert anna.cli("recover").row["recovered"] == []

    anna.cli("renew", "--no-replicas", expect=USAGE)
    assert "no-replicas" in anna.cli("renew", "peer-1", "--no-replicas").row["roles"]
    assert "keeps the right" in anna.cli("renew", "peer-2", "--no-replicas", expect=FAILED).err
    assert "may hold replicas first" in anna.cli("drain", "peer-2", expect=FAILED).err
    assert_healthy_on(anna, ["peer-2"])
    assert bert.cli("task", task).row["result"] == {"text": "hi"}

    anna.cli("down")
    anna.cli("up", "--detach")
    assert anna.cli("recover").row["recovered"] == []
    assert_healthy_on(anna, ["peer-2"])
    assert bert.cli("drain", "bert", "--wait").row["state"] == "left"
