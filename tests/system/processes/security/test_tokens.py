"""Access tokens at real peers."""

import base64
import shutil

import pytest

from mesh.client import Client
from mesh.core.recording import read_blocks
from mesh.local.errors import Refused, Unauthorized
from mesh.runtime.access.token_text import SECRET_BYTES
from protocols.tokens.rows import partition_of_token
from protocols.wire import encode
from tests.support.processes.rig import LocalMesh, finish, local_mesh, start_cli, until

pytestmark = pytest.mark.slow


def holder(mesh, peer, token):
    return Client(address=str(mesh.socket(peer)), token=token)


def refusal_at(mesh, peer, token):
    """Return why a peer does not take a call with a token, or an empty text if it does."""
    try:
        with holder(mesh, peer, token) as client:
            assert client.call("echo", n=1) == {"n": 1}
    except Refused as refused:
        return str(refused)
    return ""


def recorded_bytes(segment):
    return b"".join(map(encode, read_blocks(memoryview(segment.read_bytes()))))


def has_ended(client):
    try:
        client.call("echo")
    except Refused as refused:
        return isinstance(refused, Unauthorized)
    return False


def test_a_token_outlives_its_leader_and_is_revoked_from_another_peer(tmp_path):
    with local_mesh(tmp_path, 3) as mesh:
        made = mesh.cli("token", "create", "anna", "--skills", "echo,add", "--rate", "900/s").row
        assert made["skills"] == ["echo", "add"]
        partitions = mesh.cli("partitions").rows
        leader = partitions[partition_of_token(made["id"], len(partitions))]["leader"]
        here, there = sorted(set(mesh.names()) - {leader})
        with holder(mesh, here, made["token"]) as client, mesh.client(there) as operator:
            assert client.call("echo", n=1) == {"n": 1}
            mesh.kill(leader)
            assert client.call("echo", n=2) == {"n": 2}
            until(lambda: not refusal_at(mesh, there, made["token"]), "a new leader's answer")
            operator.tokens.revoke(made["token"])
            until(lambda: has_ended(client), "the revocation to reach the other peer")
        mesh.up()
        assert "revoked" in refusal_at(mesh, leader, made["token"])
        assert [row["state"] for row in mesh.cli("token", "ls").rows] == ["revoked"]
    data = base64.urlsafe_b64decode(made["token"].removeprefix("mesh_token_") + "==")
    recorded = b"".join(map(recorded_bytes, mesh.path.glob("peers/*/recording/*")))
    stored = b"".join(path.read_bytes() for path in mesh.path.rglob("*") if path.is_file())
    for kept in (recorded, stored):
        assert made["id"].encode() in kept
        assert data[-SECRET_BYTES:] not in kept
        assert made["token"][-30:].encode() not in kept


def test_a_restored_backup_does_not_revive_a_revoked_token(tmp_path):
    with local_mesh(tmp_path / "live", 1) as mesh:
        printed = finish(
            start_cli("token", "create", "good", "--skills", "*", "--dir", str(mesh.path))
        )
        for words in (("token", "create", "unnamed"), ("invite", "--workers")):
            assert "--skills" in mesh.cli(*words, expect=2).err
        good, stolen = (
            printed.out.strip(),
            mesh.cli("token", "create", "stolen", "--skills", "*").row["token"],
        )
        mesh.down()
        backup = shutil.copytree(mesh.path, tmp_path / "backup")
        mesh.up()
        assert refusal_at(mesh, "peer-1", stolen) == ""
        mesh.cli("token", "revoke", "stolen")
        later = mesh.cli("token", "create", "later", "--skills", "*").row["token"]
        mesh.down()
        shutil.rmtree(mesh.path)
        backup.rename(mesh.path)
        assert "mesh token resume" in mesh.cli("up", "--detach").err
        assert "suspended" in refusal_at(mesh, "peer-1", stolen)
        assert "registry" in refusal_at(mesh, "peer-1", later)
        mesh.cli("token", "revoke", "stolen")
        mesh.cli("token", "resume", expect=2)
        assert [row["name"] for row in mesh.cli("token", "resume", "--all").rows] == ["good"]
        assert refusal_at(mesh, "peer-1", good) == ""
        assert "revoked" in refusal_at(mesh, "peer-1", stolen)


def test_tokens_end_with_their_issuer_and_its_successor_signs_new_ones(tmp_path):
    with local_mesh(tmp_path, 1) as mesh:
        old = mesh.cli("token", "create", "anna", "--skills", "*").row["token"]
        mesh.cli("revoke", mesh.cli("token", "ls").row["issuer"])
        assert "issuer that has been revoked" in refusal_at(mesh, "peer-1", old)
        assert mesh.cli("token", "ls").row["state"] == "issuer-revoked"
        mesh.cli("root", "rotate")
        assert (
            refusal_at(
                mesh, "peer-1", mesh.cli("token", "create", "anna", "--skills", "*").row["token"]
            )
            == ""
        )


def test_a_peer_with_a_hosting_limit_administers_no_tokens(tmp_path):
    with local_mesh(tmp_path / "anna", 1) as anna:
        anna.cli("token", "create", "web", "--skills", "*")
        bert = LocalMesh(tmp_path / "bert")
        bert.cli("join", anna.cli("invite", "--skills", "echo").row["token"], "--name", "bert")
        try:
            bert.cli("up", "--detach")
            with bert.client() as client:
                with pytest.raises(Refused, match="NoIssuer"):
                    client.tokens.create("mine", skills="*")
                with pytest.raises(Refused, match="Forbidden"):
                    client.tokens.list("web")
                ids = [anna.cli("token", "ls").row["id"]]
                for verb in ("token-revoke", "token-resume"):
                    with pytest.raises(Refused, match="Forbidden"):
                        client.ask(verb, {"ids": ids})
        finally:
            bert.down()
