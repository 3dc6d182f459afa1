"""`mesh revoke` says whether another member has stored the revocation."""

import signal
from pathlib import Path

import pytest

from mesh.local.ipc.one_shot_request import QuestionRefused, ask
from protocols.identity import text_id
from tests.support.processes.rig import finish, local_mesh, start_cli, until

LOST = text_id(bytes([7]) * 32)


def test_another_member_has_a_replicated_revocation_on_its_disk(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        ran = mesh.cli("revoke", "peer-3")
        assert (ran.row["replicated"], ran.row["stored_by"]) == (True, ["peer-1", "peer-2"])
        assert "warning" not in ran.err
        mesh.kill("peer-1")
        stored = ask(mesh.socket("peer-2"), "trust", timeout_s=5.0)["revocations"]
        assert [row["id"] for row in stored] == [ran.row["id"]]
        with pytest.raises(QuestionRefused, match="not a signed revocation"):
            ask(mesh.socket("peer-2"), "revocation.confirm", {"statement": b"?"}, 5.0)


@pytest.mark.slow
@pytest.mark.parametrize("is_paused", [True, False])
def test_a_peer_that_is_alone_fails_until_the_others_are_back(
    tmp_path: Path, is_paused: bool
) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        others = ("peer-2", "peer-3")
        for name in others if is_paused else ():
            mesh.signal(name, signal.SIGSTOP)
        if not is_paused:
            mesh.cli("down", *others)
        ran = mesh.cli("revoke", LOST, expect=1)
        assert (ran.row["replicated"], ran.row["stored_by"]) == (False, ["peer-1"])
        assert "only peer-1 is known to have stored" in ran.err
        assert "start or reconnect" in ran.err
        for name in others if is_paused else ():
            mesh.signal(name, signal.SIGCONT)
        mesh.up()
        again = finish(start_cli("revoke", LOST, "--dir", str(mesh.path)))
        assert (again.status, again.err) == (0, "")
        assert "is stored by peer-1, peer-" in again.out


@pytest.mark.slow
def test_the_last_member_says_that_there_is_no_other(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 2) as mesh:
        assert mesh.cli("revoke", LOST).row["stored_by"] == ["peer-1", "peer-2"]
        ran = mesh.cli("revoke", "peer-2")
        assert (ran.row["replicated"], ran.row["stored_by"]) == (False, ["peer-1"])
        assert "knows no other member" in ran.err


@pytest.mark.slow
def test_a_peer_that_announces_its_own_revocation_cannot_confirm_it(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 2) as mesh:
        mesh.kill("peer-2")
        ran = mesh.cli("revoke", "peer-1", "--force", expect=1)
        assert (ran.row["replicated"], ran.row["stored_by"]) == (None, ["peer-1"])
        assert "on another member's host" in ran.err
        until(lambda: not mesh.pid("peer-1"), "the revoked peer to end")
