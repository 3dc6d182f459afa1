"""Founding and joining without an operator, and repeating either. No peer runs here."""

import base64
import json
import shutil
import ssl
import threading
import time

import pytest

from mesh.bootstrap import kubernetes, kubernetes_api, maintenance, preparation
from mesh.bootstrap.record import RECORD, ROSTER
from mesh.bootstrap.store import FolderStore, NotYet
from mesh.storage import succession
from mesh.storage.authority import PEER_LIFE_S, create_mesh, load_peer
from mesh.storage.folder import MeshFolder, PeerFolder
from mesh.storage.keys import create_key, load_key, public_of
from protocols.credentials import decode_chain
from protocols.identity import peer_of_text
from protocols.invitations.token import Token, encode_token
from protocols.wire import encode
from tests.support.cli.verbs import Said
from tests.system.deploy.secrets_api import check_store, make_account, make_server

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
        common = (
            "--store=store",
            "--founder=a",
            "--timeout=0.001",
            f"--name={name}",
            f"--dir={name}",
        )
        admin = ("--admin-of=1",) if name == "admin" else ()
        return mesh("bootstrap", "prepare", *common, *door, *admin, *words, expect=expect)

    return run


@pytest.fixture
def store(tmp_path):
    return FolderStore(tmp_path / "store")


@pytest.fixture(autouse=True)
def founding_in_this_process(mesh, monkeypatch):
    def run_command(folder, *words, warn):
        return [mesh(*words, "--partitions=1", f"--dir={folder.path}")]

    monkeypatch.setattr(preparation, "run_command", run_command)


@pytest.fixture
def founded(prepare):
    prepare("admin", expect=TIMED_OUT)
    assert "the admin has yet to record" in prepare("a", expect=TIMED_OUT)
    prepare("admin")
    return prepare("a")


@pytest.fixture
def maintain(store, tmp_path, monkeypatch):
    """Return a function that makes the admin's step, and the list of the changes that it makes."""

    def make(alive=(), electors=(), tokens=(), replicated=True, most=None):
        changes = []

        def run_command(_, *words):
            if words == ("peers",):
                return [{"id": peer, "state": "alive"} for peer in alive]
            if words[-1] == "ls":
                return [{"id": peer} for peer in electors]
            changes.append(tuple(" ".join(words).partition(" --")[0].split()))
            return [{"token": "mine", "id": "7", "replicated": replicated}]

        monkeypatch.setattr(maintenance, "run_command", run_command)
        monkeypatch.setattr(PeerFolder, "running_pid", lambda _: 1)
        folder, key = MeshFolder(tmp_path / "admin"), tmp_path / "copy"
        admin = maintenance.Maintenance(folder, store, key, dict(tokens), print, most)
        return admin.run_once, changes

    return make


def unreachable(*_):
    raise NotYet("the store is down")


def test_only_the_founder_founds_and_repeating_changes_nothing(prepare, tmp_path):
    assert "start the admin" in prepare("a", expect=TIMED_OUT)
    prepare("admin", expect=TIMED_OUT)
    assert "the founder has yet" in prepare("b", expect=TIMED_OUT)
    prepare("a", expect=TIMED_OUT)
    admin, a, b = prepare("admin"), prepare("a"), prepare("b", "--zone=eu-1")
    assert (a["outcome"], b["outcome"], b["mesh"]) == ("founded", "joined", a["mesh"])
    assert [prepare("a"), prepare("b")] == [each | {"outcome": "unchanged"} for each in (a, b)]
    folder = MeshFolder(tmp_path / "b")
    assert [seed.id for seed in folder.read().seeds] == [a["id"], admin["id"]]
    assert folder.peer("b").labels == ["zone=eu-1"]


def test_only_the_record_has_the_root_key_and_peers_join_without_it(
    founded, prepare, store, tmp_path
):
    key = base64.b64encode(RECORD.read(store).root_key)
    shutil.rmtree("store/mesh")
    assert prepare("b")["mesh"] == founded["mesh"]
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and key in path.read_bytes()]
    assert "restore that record" in prepare("admin", "--dir=empty", expect=TIMED_OUT)


def test_a_mislaid_volume_can_return_until_it_is_revoked(founded, prepare, store, maintain):
    shutil.move("a", "old")
    second = prepare("a")
    assert (second["outcome"], second["mesh"]) == ("joined", founded["mesh"])
    step, changes = maintain(alive=[second["id"]], electors=[founded["id"]])
    with pytest.raises(NotYet, match="no quorum"):
        step()
    assert changes == []
    assert prepare("a", "--dir=old")["id"] == founded["id"]
    step, changes = maintain(alive=[founded["id"]], electors=[founded["id"]])
    step()
    assert changes == [("revoke", second["id"])]
    assert "attach that peer's volume" in prepare("a", expect=USAGE)


@pytest.mark.parametrize("replicated", [False, None])
def test_a_revocation_is_repeated_until_another_member_has_stored_it(
    founded, prepare, maintain, replicated
):
    shutil.rmtree("a")
    second = prepare("a")["id"]
    step, changes = maintain(alive=[second], electors=[second], replicated=replicated)
    with pytest.raises(NotYet, match="no other member has stored the revocation"):
        step()
    step, changes = maintain(alive=[second], electors=[second])
    step()
    assert ("revoke", founded["id"]) in changes


def test_a_peer_that_never_starts_is_not_appointed_and_holds_up_nobody(founded, prepare, maintain):
    prepare("b")
    a, c = founded["id"], prepare("c")["id"]
    step, changes = maintain(alive=[a, c], electors=[a])
    for _ in range(2):
        with pytest.raises(NotYet, match="b is not running"):
            step()
    assert changes == [("electors", "add", c), ("issuer", "add", c)]


def test_beyond_the_wanted_electors_only_a_successor_becomes_one(founded, prepare, maintain):
    a, b = founded["id"], prepare("b")["id"]
    step, changes = maintain(alive=[a, b], electors=[a], most=1)
    step()
    assert changes == [("issuer", "add", b)]
    shutil.rmtree("a")
    second = prepare("a")["id"]
    step, changes = maintain(alive=[a, b, second], electors=[a], most=1)
    step()
    assert changes[0] == ("electors", "replace", a, second)


@pytest.mark.parametrize(
    ("seated", "lacking", "is_added"),
    [(6, None, True), (7, None, False), (7, {"expected": 9}, True)],
)
def test_only_a_restored_mesh_gets_over_seven_electors_by_default(
    founded, prepare, maintain, monkeypatch, seated, lacking, is_added
):
    electors, b = [founded["id"], *"123456"][:seated], prepare("b")["id"]
    monkeypatch.setattr(maintenance, "ask", lambda *_: lacking)

    step, changes = maintain(alive=[*electors, b], electors=electors)
    step()
    assert (("electors", "add", b) in changes) == is_added


def test_a_record_without_a_roster_gets_one(founded, prepare, store):
    b = prepare("b")
    prepare("admin")
    shutil.rmtree("store/roster")
    assert prepare("admin", "--dir=empty")["mesh"] == founded["mesh"]
    assert ROSTER.read(store).hosts["b"].seed.id == b["id"]


def test_keys_that_a_mount_opened_to_the_group_become_private_again(founded, prepare, tmp_path):
    folder = MeshFolder(tmp_path / "a")
    for path in (folder.path, *folder.path.rglob("*")):
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
    prepare("a")
    load_peer(folder, "a")
    folder.issuer_key.chmod(0o664)
    assert "open to other users" in prepare("a", expect=USAGE)


def test_a_credential_that_expired_while_the_peer_was_down_is_renewed(
    founded, prepare, tmp_path, monkeypatch
):
    b, later = prepare("b"), int(time.time()) + 2 * PEER_LIFE_S
    monkeypatch.setattr(time, "time", lambda: later)
    monkeypatch.setattr(time, "time_ns", lambda: later * 10**9)
    assert prepare("b")["id"] == b["id"]
    load_peer(MeshFolder(tmp_path / "b"), "b")


def test_the_volume_of_a_revoked_peer_is_refused(founded, prepare, tmp_path):
    MeshFolder(tmp_path / "a").peer_folder("a").revoked.touch()
    assert "delete the pod and its volume claim" in prepare("a", expect=USAGE)


def test_without_the_store_a_member_starts_and_nothing_is_founded(founded, prepare, monkeypatch):
    monkeypatch.setattr(FolderStore, "read", unreachable)
    assert prepare("a")["id"] == founded["id"]
    assert "the store is down" in prepare("a", "--dir=empty", expect=TIMED_OUT)


def test_nothing_is_founded_while_any_volume_may_hold_a_mesh(founded, prepare, store, tmp_path):
    prepare("b")
    record = RECORD.read(store)
    for lost in ("store", "a", "admin"):
        shutil.rmtree(lost)
    prepare("admin", "--admin-of=2", expect=TIMED_OUT)
    assert prepare("b")["outcome"] == "unchanged"
    assert "(so far: a)" in prepare("a", expect=TIMED_OUT)
    assert not (tmp_path / "a").exists()
    RECORD.create(store, record)
    assert prepare("admin")["mesh"] == prepare("a")["mesh"] == founded["mesh"]


def test_another_mesh_and_a_damaged_record_are_refused(founded, mesh, prepare, tmp_path):
    mesh("init", "--name=a", "--dir=other")
    assert "attach the right volume" in prepare("a", "--dir=other", expect=USAGE)
    assert (tmp_path / "other" / "root.key").exists()
    (tmp_path / "store" / "mesh" / "value").write_bytes(b"")
    assert "restore it from your copy" in prepare("admin", "--dir=empty", expect=USAGE)


def test_a_short_lived_peer_gets_no_authority_and_no_record(founded, prepare, store, tmp_path):
    before = store.read("roster")
    prepare("gateway", "--no-replicas")
    folder = MeshFolder(tmp_path / "gateway")
    load_peer(folder, "gateway")
    assert not folder.peer_folder("gateway").may_hold_replicas()
    assert [path.name for path in folder.path.rglob("*.key")] == ["peer.key"]
    assert store.read("roster") == before


def test_a_rotated_root_reaches_the_store_and_the_other_peers(founded, prepare, store, tmp_path):
    prepare("b")
    a, b = MeshFolder(tmp_path / "admin"), MeshFolder(tmp_path / "b")
    before, new = RECORD.read(store), bytes(range(32))
    old, mesh = RECORD.read(store).root_key, peer_of_text(founded["mesh"])
    signed = succession.succession(mesh, old, new, 2**32)
    succession.keep(a, encode([(signed.body, signed.signature)]))
    create_key(a.root_key, "root-key", old)
    create_key(succession.next_key(a.root_key), "root-key", new)
    prepare("admin")  # The peer has to start, so that an interrupted rotation can be finished.
    succession.put_in_place(a, a.root_key)
    prepare("admin")
    assert (RECORD.read(store).root_key, a.root_key.exists()) == (new, False)
    prepare("b")
    assert decode_chain(load_peer(b, "b").credential)[0].issuer.signer == public_of(new)
    RECORD.replace(store, store.read("mesh"), before)
    assert "your latest copy" in prepare("admin", "--dir=empty", expect=USAGE)


def test_a_token_is_created_once_and_revoked_if_somebody_was_faster(
    founded, store, tmp_path, monkeypatch, maintain
):
    step, _ = maintain(alive=[founded["id"]], electors=[founded["id"]])
    step()
    step()  # This one copies the appointments to the record.
    step, changes = maintain(tokens={"token": ["create"]})
    with monkeypatch.context() as patch:
        patch.setattr(FolderStore, "write", unreachable)
        for _ in range(2):
            with pytest.raises(NotYet):
                step()
    store.write("token", b"theirs", None)
    step()
    step()
    assert changes == [("create",), ("token", "revoke", "7")]
    assert load_key(tmp_path / "copy", "root-key") == RECORD.read(store).root_key


@pytest.mark.parametrize(
    "option",
    [
        "--no-replicas",
        "--door=x",
        "--admin-of=3",
        "--replicas=4",
        "--name=a/b",
        "--store=kubernetes:A/",
    ],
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


def test_an_older_clusters_ca_is_trusted_where_python_is_strict(tmp_path, monkeypatch):
    def strict(create=ssl.create_default_context, **options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    make_account(tmp_path, "127.0.0.1")
    leaf = tmp_path / "leaf"
    leaf.mkdir()
    # This CA states no key usage, which the strict check demands of one that signs others.
    signer = "-CA", tmp_path / "ca.crt", "-CAkey", tmp_path / "server.key", "-subj", "/CN=leaf"
    make_account(leaf, "127.0.0.1", *signer)
    monkeypatch.setattr(ssl, "create_default_context", strict)
    with make_server(leaf, tmp_path / "secrets", "127.0.0.1", 0) as server:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_port))
        threading.Thread(target=server.handle_request, daemon=True).start()
        assert kubernetes.SecretStore("m", tmp_path).read("mesh") is None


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
            monkeypatch.setattr(kubernetes_api, "ANSWER_LIMIT", 10)
            with pytest.raises(NotYet, match="no valid answer"):
                secrets.read("mesh")
            make_account(tmp_path, "127.0.0.1")
            with pytest.raises(NotYet, match="CERTIFICATE_VERIFY_FAILED"):
                secrets.read("mesh")
        finally:
            server.shutdown()
