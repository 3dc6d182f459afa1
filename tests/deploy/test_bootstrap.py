"""Founding and joining without an operator, and repeating either. No peer runs here."""

import json
import shutil
import socket
import threading

import pytest

from mesh.bootstrap import kubernetes, maintenance
from mesh.bootstrap.record import changing_record, read_record
from mesh.bootstrap.store import FolderStore, NotYet
from mesh.storage import succession
from mesh.storage.authority import create_mesh, load_peer, renew
from mesh.storage.folder import MeshFolder, PeerFolder
from mesh.storage.keys import create_key, load_key
from protocols.identity import peer_of_text
from protocols.invitations.token import Token, encode_token
from protocols.wire import encode
from tests.cli.test_every_verb import Said
from tests.deploy.secrets_api import check_store, make_account, make_server

USAGE, TIMED_OUT = 2, 4


@pytest.fixture
def mesh(monkeypatch, capsys, tmp_path):
    said = Said(monkeypatch, capsys, tmp_path)

    def run(*words, expect=0):
        status, text = said(*words, "--json")
        assert status == expect, text
        return text if status else json.loads(text.splitlines()[-1])

    return run


@pytest.fixture
def prepare(mesh):
    def run(name, *words, expect=0):
        door = () if "--no-replicas" in words else ("--door=127.0.0.1:7400",)
        common = "--store=store", "--founder=a", "--timeout=0.01", f"--name={name}", f"--dir={name}"
        return mesh("bootstrap", "prepare", *common, *door, *words, expect=expect)

    return run


@pytest.fixture
def store(tmp_path):
    return FolderStore(tmp_path / "store")


@pytest.fixture
def founded(mesh, prepare):
    mesh("init", "--name=a", "--dir=a", "--partitions=1")  # This saves starting a process.
    return prepare("a")


def unreachable(*_):
    raise NotYet("the store is down")


def test_only_the_founder_founds_and_repeating_changes_nothing(prepare, tmp_path):
    assert "the founder has not started" in prepare("b", expect=TIMED_OUT)
    a, b = prepare("a"), prepare("b", "--zone=eu-1")
    assert (a["outcome"], b["outcome"], b["mesh"]) == ("founded", "joined", a["mesh"])
    assert [prepare("a"), prepare("b")] == [each | {"outcome": "unchanged"} for each in (a, b)]
    folder = MeshFolder(tmp_path / "b")
    assert [seed.id for seed in folder.read().seeds] == [a["id"]]
    assert folder.peer("b").labels == ["zone=eu-1"]
    assert load_peer(folder, "b").credential != renew(folder, "b").credential
    assert not list(tmp_path.glob("*/root.key"))


def test_a_founder_with_a_lost_volume_joins_and_the_old_volume_is_refused(founded, prepare, store):
    shutil.move("a", "old")
    second = prepare("a")
    assert (second["outcome"], second["mesh"]) == ("joined", founded["mesh"])
    shutil.rmtree("a")
    prepare("a")
    assert "attach that peer's volume" in prepare("a", "--dir=old", expect=USAGE)
    host = read_record(store).hosts["a"]
    assert (host.replaces, len(host.issuers)) == ([founded["id"], second["id"]], 3)


def test_without_the_store_a_member_starts_and_nothing_is_founded(founded, prepare, monkeypatch):
    monkeypatch.setattr(FolderStore, "read", unreachable)
    assert prepare("a")["id"] == founded["id"]
    assert "the store is down" in prepare("a", "--dir=empty", expect=TIMED_OUT)


def test_a_founder_does_not_start_until_it_is_recorded(mesh, prepare, monkeypatch):
    made = mesh("init", "--name=a", "--dir=a")
    with monkeypatch.context() as patch:
        patch.setattr(FolderStore, "write", unreachable)
        prepare("a", expect=TIMED_OUT)
    assert prepare("a")["mesh"] == made["mesh"]


def test_nothing_is_founded_beside_a_running_peer(prepare, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as peer:
        option = f"--unless-running=127.0.0.1:{peer.getsockname()[1]}"
        assert "but a peer runs at" in prepare("a", option, expect=TIMED_OUT)
    assert not (tmp_path / "a").exists()


def test_another_mesh_and_a_damaged_record_are_refused(founded, mesh, prepare, tmp_path):
    mesh("init", "--name=a", "--dir=other")
    assert "attach the right volume" in prepare("a", "--dir=other", expect=USAGE)
    assert (tmp_path / "other" / "root.key").exists()
    (tmp_path / "store" / "mesh" / "value").write_bytes(b"")
    assert "restore it from your copy" in prepare("a", "--dir=empty", expect=USAGE)


def test_a_short_lived_peer_gets_no_authority_and_no_record(founded, prepare, store, tmp_path):
    before = store.read("mesh")
    prepare("gateway", "--no-replicas")
    folder = MeshFolder(tmp_path / "gateway")
    load_peer(folder, "gateway")
    assert not folder.peer_folder("gateway").may_hold_replicas()
    assert [path.name for path in folder.path.rglob("*.key")] == ["peer.key"]
    assert store.read("mesh") == before


def test_a_rotated_root_reaches_the_store_and_the_other_issuers(founded, prepare, store, tmp_path):
    prepare("b")
    a, b = MeshFolder(tmp_path / "a"), MeshFolder(tmp_path / "b")
    before, new = b.issuer_credential.read_bytes(), bytes(range(32))
    old, mesh = read_record(store).root_key, peer_of_text(founded["mesh"])
    signed = succession.succession(mesh, old, new, 2**32)
    succession.keep(a, encode([(signed.body, signed.signature)]))
    create_key(a.root_key, "root-key", old)
    create_key(succession.next_key(a.root_key), "root-key", new)
    prepare("a")  # The peer has to start, so that an interrupted rotation can be finished.
    succession.put_in_place(a, a.root_key)
    prepare("a")
    assert (read_record(store).root_key, a.root_key.exists()) == (new, False)
    prepare("b")
    assert b.issuer_credential.read_bytes() != before
    renew(b, "b")


def test_a_token_is_created_once_and_revoked_if_another_peer_was_faster(
    founded, store, tmp_path, monkeypatch
):
    commands = []

    def run_command(_, *words):
        commands.append(words)
        return [{"token": "mine", "id": "7"}]

    with changing_record(store) as record:
        record.hosts["a"].is_appointed = True
    monkeypatch.setattr(maintenance, "run_command", run_command)
    monkeypatch.setattr(PeerFolder, "running_pid", lambda _: 1)
    folder, key = MeshFolder(tmp_path / "a"), tmp_path / "copy"
    steps = maintenance.Maintenance(folder, store, key, {"token": ["create"]}, print)
    with monkeypatch.context() as patch:
        patch.setattr(FolderStore, "write", unreachable)
        for _ in range(2):
            with pytest.raises(NotYet):
                steps.run_once()
    store.write("token", b"theirs", None)
    steps.run_once()
    steps.run_once()
    assert commands == [("create",), ("token", "revoke", "7")]
    assert load_key(key, "root-key") == record.root_key


@pytest.mark.parametrize(
    "option", ["--no-replicas", "--door=x", "--replicas=4", "--name=a/b", "--store=kubernetes:A/"]
)
def test_wrong_options_are_refused_before_anything_is_created(prepare, option, tmp_path):
    prepare("a", option, expect=USAGE)
    assert not (tmp_path / "a").exists()


def test_init_can_be_repeated_and_finishes_an_interrupted_run(mesh, tmp_path):
    folder = create_mesh(tmp_path / "a", "shop")
    first = mesh("init", "--name=a", "--dir=a")
    assert folder.peer_folder("a").store.exists()
    folder.root_key.unlink()
    files = {path: path.stat().st_mtime_ns for path in folder.path.rglob("*")}
    assert mesh("init", "--name=a", "--dir=a") == first
    assert "holds a mesh already" in mesh("init", "--name=b", "--dir=a", expect=USAGE)
    assert "holds a mesh already" in mesh("init", "--name=a", "--dir=a", "--mesh=x", expect=USAGE)
    assert {path: path.stat().st_mtime_ns for path in folder.path.rglob("*")} == files


def test_join_can_be_repeated_with_an_expired_token_unless_the_peer_is_revoked(
    founded, mesh, tmp_path
):
    def join(mesh_id, expect):
        token = encode_token(Token(mesh_id, bytes(32), bytes(16), 1, ("never dialled",)))
        return mesh("join", token, "--name=a", "--dir=a", expect=expect)

    assert join(peer_of_text(founded["mesh"]), 0)["id"] == founded["id"]
    assert "holds another one" in join(bytes(32), USAGE)
    MeshFolder(tmp_path / "a").peer_folder("a").revoked.touch()
    join(peer_of_text(founded["mesh"]), USAGE)


def test_a_folder_store_compares_and_swaps(store):
    check_store(store)


def test_a_failing_api_is_never_taken_for_a_missing_secret(tmp_path, monkeypatch):
    make_account(tmp_path, "127.0.0.1")
    with make_server(tmp_path, tmp_path / "secrets", "127.0.0.1", 0) as server:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_port))
        secrets = kubernetes.SecretStore("m", tmp_path)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            check_store(secrets)
            (tmp_path / "token").write_text("expired")
            with pytest.raises(NotYet, match="Unauthorized"):
                secrets.read("mesh")
            monkeypatch.setattr(kubernetes, "ANSWER_LIMIT", 10)
            with pytest.raises(NotYet, match="no valid answer"):
                secrets.read("mesh")
            make_account(tmp_path, "127.0.0.1")
            with pytest.raises(NotYet, match="CERTIFICATE_VERIFY_FAILED"):
                secrets.read("mesh")
        finally:
            server.shutdown()
