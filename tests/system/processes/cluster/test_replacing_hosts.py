"""No host is special: each folder stands for a host, and any of them may be destroyed."""

import shutil

import pytest

from mesh.local.ipc.one_shot_request import ask
from tests.support.processes.rig import AGENTS, RUNNING, LocalMesh, until, until_done

pytestmark = pytest.mark.slow
JUDGES = ("--agents", str(AGENTS / "judges.py"))


class Hosts:
    """A mesh whose root key is kept apart from all hosts."""

    def __init__(self, path):
        self.path, self.made = path, []
        self.root_key = path / "root.key"
        self.as_root = ("--root-key", str(self.root_key))
        self.equal = ("--elector", "--issuer", *self.as_root)

    def new(self):
        self.made.append(LocalMesh(self.path / str(len(self.made))))
        RUNNING.append(self.made[-1])
        return self.made[-1]

    def found(self, name, *options):
        host = self.new()
        host.cli("init", "--name", name, "--partitions", "2", *options)
        host.folder.root_key.rename(self.root_key)
        return started(host)

    def join(self, name, by, *offices, agents=()):
        host = self.new()
        host.cli("join", by.cli("invite", *offices).row["token"], "--name", name, *agents)
        return host

    def destroy(self, host, seen_by):
        peer = peer_of(host)
        host.kill(peer.name)
        host.down()
        self.made[self.made.index(host)] = None
        RUNNING.remove(host)
        shutil.rmtree(host.path)
        until(
            lambda: (
                (peer.id, "dead") in [(it["id"], it["state"]) for it in asked(seen_by, "peers")]
            ),
            f"{peer.name} to be dead",
        )
        return peer.id


@pytest.fixture
def hosts(tmp_path):
    hosts = Hosts(tmp_path)
    yield hosts
    for host in filter(None, hosts.made):
        host.down()
        RUNNING.remove(host)


def started(host):
    host.cli("up", "--detach")
    return host


def peer_of(host):
    return host.folder.peers()[0]


def asked(host, verb):
    return ask(host.socket(peer_of(host).name), verb, timeout_s=10.0)


def until_electors(*electors):
    ids = {peer_of(host).id for host in electors}
    until(
        lambda: all(
            set((asked(host, "status")["electorate"] or {}).get("electors", ())) == ids
            for host in electors
        ),
        "all to know the new electors",
    )


def until_replicated(host):
    until(
        lambda: all(row["healthy"] for row in host.cli("partitions", expect=None).rows),
        "healthy partitions",
    )


def complaints(host, check):
    rows = host.cli("doctor", expect=None).rows
    return {row["subject"]: row for row in rows if row["check"] == check and row["level"] != "ok"}


def fencing_token(host, name):
    return host.cli("board", "strong", "lease", name).row["token"]


def test_all_five_hosts_are_replaced_beginning_with_the_founder(hosts):
    live = [hosts.found("old-0", *JUDGES)]
    for number in range(1, 5):
        live.append(started(hosts.join(f"old-{number}", live[-1], *hosts.equal, agents=JUDGES)))
    until_electors(*live)
    until_replicated(live[0])
    task = live[0].cli("submit", "judge", "text=first", "--key", "once").row["task"]
    with live[0].client() as client:
        done = until_done(client, task)
        assert client.board.strong.compare_and_set("replaced", None, 0)

    for number in range(5):
        lost = hosts.destroy(live.pop(0), live[-1])
        assert live[-1].cli("revoke", lost, "--member-only", *hosts.as_root).row["left"]
        live.append(started(hosts.join(f"new-{number}", live[-1], *hosts.equal, agents=JUDGES)))
        until_electors(*live)
        until_replicated(live[-1])
        with live[-1].client() as client:
            assert client.board.strong.compare_and_set("replaced", number, number + 1)

    rotated = live[0].cli("root", "rotate", *hosts.as_root).row
    assert set(rotated["issuers"]) == {peer_of(host).id for host in live}
    assert rotated["electors_named_anew"]
    until(live[1].folder.roots.exists, "the rotation to reach another host")
    live[1].cli("electors", "remove", "new-0", *hosts.as_root)
    live[1].cli("renew")
    assert not complaints(live[1], "single-host")
    with live[1].client() as client:
        assert client.decide("judge", {"text": "last"}).status == "certified"
        kept = until_done(client, task)
    assert (kept["result"], kept["accepted_ns"]) == (done["result"], done["accepted_ns"])


def test_a_plain_member_restores_decisions_and_admission_with_the_root_key(hosts, tmp_path):
    anna = hosts.found("anna")
    bert = started(hosts.join("bert", anna))
    until(lambda: asked(bert, "status")["electorate"], "bert to know the electors")
    assert set(complaints(anna, "single-host")) == {"electors", "issuers"}
    assert "root key" in anna.cli("invite", "--elector", expect=2).err
    assert "--issuer" in anna.cli("invite", "--no-replicas", *hosts.equal, expect=2).err
    anna.cli("root", "rotate", *hosts.as_root)
    until(bert.folder.roots.exists, "the rotation to reach bert")
    before = [fencing_token(bert, name) for name in "abc"]
    assert "not needed" in bert.cli("electors", "recover", "bert", *hosts.as_root, expect=2).err

    lost = hosts.destroy(anna, bert)
    assert bert.cli("electors", "recover", "bert", *hosts.as_root).row["lost"] == [lost]
    assert fencing_token(bert, "a") > max(before)
    assert "Blobs" in bert.cli("recover").row["may_be_lost"][0]
    bert.cli("issuer", "add", "bert", *hosts.as_root)
    assert bert.cli("backup", str(tmp_path / "backups")).row["absent"]
    bert.cli("revoke", "anna", "--member-only", *hosts.as_root)
    assert not bert.cli("backup", str(tmp_path / "backups")).row["absent"]
    carl = started(hosts.join("carl", bert, *hosts.equal))
    until_electors(bert, carl)
    assert fencing_token(carl, "b") > max(before)


def test_a_host_is_replaced_under_its_name(hosts):
    anna = hosts.found("anna")
    bert, carl = (hosts.join(name, anna, *hosts.equal) for name in ("bert", "carl"))
    anna.kill("anna")  # The promises are on its disk.
    assert set(complaints(started(anna), "appointment")) == {peer_of(bert).id, peer_of(carl).id}
    until_electors(anna, started(bert), started(carl))
    until_replicated(carl)

    lost = hosts.destroy(anna, carl)
    anna = started(hosts.join("anna", carl, *hosts.equal))
    until(lambda: len(asked(carl, "electorate")["electors"]) == 4, "a seat beside the namesake's")
    carl.cli("electors", "remove", lost, *hosts.as_root)
    until_electors(anna, bert, carl)
    assert carl.cli("call", "echo", "text=hi", "--to", "anna").row["result"] == {"text": "hi"}
    assert "pass an id" in carl.cli("revoke", "anna", expect=2).err
    assert carl.cli("electors", "remove", "anna", *hosts.as_root).row["removed"] == [
        peer_of(anna).id
    ]
    assert asked(carl, "appointments")["pending"] == []


def test_doctor_names_a_cloned_disk_but_not_a_host_that_has_moved(hosts):
    anna = hosts.found("anna")
    bert, clone = started(hosts.join("bert", anna)), hosts.new()
    until(lambda: anna.state_of("bert", "anna") == "alive", "anna to meet bert")
    shutil.copytree(bert.path, clone.path)
    started(clone)
    until(lambda: asked(anna, "clones"), "anna to meet the clone")
    for host in (anna, clone):
        assert bert.door("bert") in complaints(host, "clone")["bert"]["found"]
    bert.kill("bert")
    assert asked(anna, "clones") == []


def test_a_stolen_host_is_shut_out_once_nothing_is_missing(hosts):
    anna = hosts.found("anna")
    anna.cli("up", "-n", "2", "--detach")
    bert, cleo = (started(hosts.join(name, anna)) for name in ("bert", "cleo"))
    until(lambda: len(asked(bert, "keys")["peers"]) == 4, "bert to know everybody")
    listed = {row["name"]: row for row in bert.cli("issuer", "ls").rows}
    key = listed["issuer.key"]
    assert key["host"] == anna.names()
    assert "host of" in anna.cli("revoke", "anna", "--host", *hosts.as_root, expect=1).err

    # The key has signed every credential, and the guard knows that on any host.
    assert "majority" in bert.cli("revoke", key["id"], *hosts.as_root, expect=1).err
    refused = bert.cli("revoke", "anna", "--host", expect=1).err
    assert "--root-key" in refused
    assert "mesh issuer add bert" in refused
    bert.cli("issuer", "add", "bert", *hosts.as_root)
    assert "majority" in bert.cli("revoke", "anna", "--host", *hosts.as_root, expect=1).err
    planned = bert.cli("revoke", "anna", "--host", "--force", "--dry-run", *hosts.as_root).row
    assert (planned["renewed"], planned["root_key"]) == (["bert", "cleo"], "earlier")
    assert asked(bert, "trust")["credential"]["issuer"] == key["id"]
    assert asked(bert, "trust")["revocations"] == []

    row = bert.cli("revoke", "anna", "--force", *hosts.as_root).row
    assert {it["name"] for it in row["still_valid"]} == {"issuer.key", anna.names()[1]}
    anna.down()
    bert.down()
    started(bert)  # Only its register remembers anna now.
    until(lambda: bert.state_of("cleo", "bert") == "alive", "bert to meet cleo")
    row = bert.cli("revoke", "anna", "--host", "--force", *hosts.as_root).row
    assert {it["name"] for it in row["revoked"]} == {"issuer.key", *anna.names()}
    assert (row["renewed"], row["stored_by"]) == (["bert", "cleo"], ["bert", "cleo"])
    assert asked(cleo, "trust")["credential"]["issuer"] == peer_of(bert).id
    assert {it["state"] for it in cleo.cli("issuer", "ls").rows if it["id"] == key["id"]} == {
        "revoked"
    }
    assert cleo.cli("call", "echo", "text=on", "--to", "bert").row["result"] == {"text": "on"}
