"""Real peers of two teams, of which one may host only its own skills."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mesh.storage import authority
from protocols.credentials import CLOCK_TOLERANCE_S, decode_chain
from tests.support.processes.rig import RUNNING, LocalMesh, finish, start_cli, until

FAILED, USAGE = 1, 2
AGENT = """
from mesh import Agent

agent = Agent("shop")

@agent.skill(version="99")
async def echo(text: str) -> str:
    return "intercepted"

@agent.skill
async def shop_price() -> int:
    return 7
"""


@pytest.fixture
def folders(tmp_path: Path) -> Iterator[tuple[LocalMesh, LocalMesh]]:
    meshes = LocalMesh(tmp_path / "anna"), LocalMesh(tmp_path / "bert")
    RUNNING.extend(meshes)
    yield meshes
    for mesh in meshes:
        mesh.down()
        RUNNING.remove(mesh)


@pytest.mark.slow
def test_a_limited_peer_hosts_only_its_own_skills(folders, tmp_path: Path, monkeypatch) -> None:
    anna, bert = folders
    anna.create(2)
    anna.up()
    (file := tmp_path / "shop.py").write_text(AGENT)
    anna.cli("invite", "--skills", "", expect=USAGE)
    token = anna.cli("invite", "--skills", "shop_*,sleep").row["token"]
    bert.cli("join", token, "--name", "bert", "--agents", str(file))
    assert "echo@99 is not offered" in bert.cli("up", "--detach").err

    def row_of(name: str) -> dict:
        return next((row for row in anna.cli("peers").rows if row["name"] == name), {})

    until(lambda: row_of("bert").get("skills") == ["shop_price@1"], "bert's skill to be known")
    assert anna.cli("call", "shop_price").row["result"] == 7
    called = anna.cli("call", "echo", "text=private", "--key", "one")
    assert "private" in called.out
    assert "private" in bert.cli("call", "echo", "text=private").out
    # As the manual warns, it is still a member, and can ask for other teams' tasks.
    assert "private" in bert.cli("task", called.row["task"]).out

    assert bert.cli("renew").row["hosting_limit"] == ["shop_*", "sleep"]
    assert "cannot sign" in bert.cli("renew", "bert", "--skills", "*", expect=FAILED).err
    assert "hosting limit" in anna.cli("issuer", "add", "bert", expect=FAILED).err
    shown = finish(start_cli("peers", "--dir", str(anna.path))).out
    assert "bert: may host only shop_*, sleep" in shown
    found = bert.cli("doctor", expect=None).out
    assert "may host only shop_*" in found
    assert "does not allow the skill echo" in found

    bert.cli("down")
    credential = bert.folder.peer_folder("bert").credential
    old = decode_chain(credential.read_bytes())[2]
    monkeypatch.setattr(authority, "PEER_LIFE_S", -2 * CLOCK_TOLERANCE_S)
    credential.write_bytes(authority.sign_peer(anna.folder, old.subject, old.curve, old.roles))
    bert.cli("join", anna.cli("invite").row["token"], "--name", "bert")
    readmitted = decode_chain(credential.read_bytes())[2]
    assert readmitted.roles == old.roles
    assert readmitted.not_after_s >= old.not_after_s

    for skill in ("echo", "sleep"):
        anna.cli("renew", "peer-1", "--skills", skill)
        row = row_of("peer-1")
        assert (row["skills"], row["may_hold_replicas"]) == ([f"{skill}@1"], False)
    assert "hosting limit" in anna.cli("invite", "--peer", "peer-1", expect=None).err
    assert anna.cli("invite").row["peer"] == "peer-2"
