"""Founding a mesh and enrolling peers, whole or resumed."""

import time
from pathlib import Path

import msgspec
import pytest

from mesh.storage import authorities, authority, succession
from mesh.storage.authority import create_mesh, enrol, load_peer, renew, renewal_due
from mesh.storage.electorate import found_electorate
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import load_key, public_of
from protocols.credentials import Succession, decode_credential, verify_chain
from protocols.errors import ConfigurationError
from protocols.identity import Ed25519Keyring, text_id
from protocols.statements import decode_statement
from protocols.trust import Trust, Verdict
from protocols.wire import Signed


@pytest.fixture(autouse=True)
def _short_runtime(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mesh.storage.folder.runtime_roots", lambda environ: [tmp_path / "s"])
    monkeypatch.setattr("mesh.storage.folder.SOCKET_PATH_LIMIT", 400)


@pytest.fixture
def folder(tmp_path: Path) -> MeshFolder:
    return create_mesh(tmp_path / ".mesh", "test")


def test_an_enrolled_peer_is_admitted(folder: MeshFolder) -> None:
    material = enrol(folder, "peer-1", door="tcp://127.0.0.1:4000", agents=["work.py"])
    root = public_of(load_key(folder.root_key, "root-key"))
    assert material.root == root
    keyring = Ed25519Keyring(bytes(32), root)
    credential = verify_chain(material.credential, root, time.time_ns(), keyring)
    assert credential.subject == material.keys.peer
    assert credential.curve == material.keys.curve_public
    assert credential.roles == ("peer", "policies")
    entry = folder.peer("peer-1")
    assert entry.id == text_id(material.keys.peer)
    assert entry.curve == material.keys.curve_public.hex()
    assert entry.door == "tcp://127.0.0.1:4000"
    assert folder.read().mesh == text_id(root)
    assert load_peer(folder, "peer-1") == material
    assert not renewal_due(material)


def test_every_secret_is_private(folder: MeshFolder) -> None:
    enrol(folder, "peer-1")
    for path in sorted(folder.path.rglob("*")):
        assert path.stat().st_mode & 0o077 == 0, path


def test_a_second_mesh_in_one_folder_is_refused(folder: MeshFolder) -> None:
    before = load_key(folder.root_key, "root-key")
    with pytest.raises(ConfigurationError, match="holds a mesh already"):
        create_mesh(folder.path, "other")
    assert load_key(folder.root_key, "root-key") == before


def test_an_interrupted_founding_is_resumed(folder: MeshFolder) -> None:
    before = folder.read().mesh
    (folder.path / "mesh.json").unlink()
    folder.issuer_credential.unlink()
    again = create_mesh(folder.path, "test")
    assert again.read().mesh == before
    enrol(again, "peer-1")


def test_an_interrupted_enrolment_is_resumed(
    folder: MeshFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*ignored: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(authority, "renew", interrupt)
        with pytest.raises(KeyboardInterrupt):
            enrol(folder, "peer-1")
    key = folder.peer_folder("peer-1").key.read_bytes()
    enrol(folder, "peer-1")
    assert folder.peer_folder("peer-1").key.read_bytes() == key


def test_a_name_is_enrolled_once(folder: MeshFolder) -> None:
    enrol(folder, "peer-1")
    with pytest.raises(ConfigurationError, match="has a peer 'peer-1' already"):
        enrol(folder, "peer-1")


def test_without_the_issuers_key_nobody_is_enrolled(folder: MeshFolder) -> None:
    folder.issuer_key.unlink()
    with pytest.raises(ConfigurationError, match=r"has no issuer\.key, .* `mesh join TOKEN"):
        enrol(folder, "peer-1")
    assert not folder.peer_folder("peer-1").path.exists()


def test_another_meshs_root_is_noticed(folder: MeshFolder, tmp_path: Path) -> None:
    other = create_mesh(tmp_path / "other", "other")
    (folder.path / "mesh.json").unlink()
    folder.root_public.unlink()
    other.root_public.rename(folder.root_public)
    with pytest.raises(ConfigurationError, match="not the public half"):
        create_mesh(folder.path, "test")


def test_another_peers_credential_is_noticed(folder: MeshFolder) -> None:
    enrol(folder, "peer-1")
    enrol(folder, "peer-2")
    folder.peer_folder("peer-1").credential.replace(folder.peer_folder("peer-2").credential)
    with pytest.raises(ConfigurationError, match="issued to other keys"):
        load_peer(folder, "peer-2")
    with pytest.raises(ConfigurationError, match="cannot read the credential"):
        load_peer(folder, "peer-1")


def test_damaged_credentials_are_noticed(folder: MeshFolder) -> None:
    enrol(folder, "peer-1")
    folder.peer_folder("peer-1").credential.write_bytes(b"nonsense")
    with pytest.raises(ConfigurationError, match=r"credential .* is not valid"):
        load_peer(folder, "peer-1")
    folder.issuer_credential.write_bytes(b"nonsense")
    with pytest.raises(ConfigurationError, match=r"cannot read .*issuer\.credential"):
        renew(folder, "peer-1")


def test_an_old_credential_is_due_and_an_expired_one_refused(
    folder: MeshFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(authority, "PEER_LIFE_S", 30)
        material = enrol(folder, "peer-1")
    later_ns = time.time_ns() + 21 * 10**9
    with monkeypatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: later_ns)
        assert renewal_due(material)
        patch.setattr(time, "time_ns", lambda: later_ns + 3600 * 10**9)
        with pytest.raises(
            ConfigurationError, match=r"is not valid: it expired 3[0-9]+ s ago: `mesh up` renews"
        ):
            load_peer(folder, "peer-1")
    renewed = renew(folder, "peer-1")
    assert renewed.keys == material.keys
    assert not renewal_due(renewed)
    assert msgspec.structs.asdict(renewed) != msgspec.structs.asdict(material)


def test_an_issuers_appointment_replaces_one_of_the_same_second(monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 1_800_000_000.5)
    mesh, issuer = public_of(b"r" * 32), public_of(b"i" * 32)
    root = authorities.Authority(Ed25519Keyring(b"r" * 32, mesh), mesh)
    trust, ends_s = Trust(mesh), 0
    for _ in range(20):
        statement, ends_s = root.naming(issuer, ends_s)
        envelope = msgspec.msgpack.decode(statement, type=Signed)
        assert trust.take(decode_statement(envelope), envelope, root.keyring) is Verdict.NEW


@pytest.mark.parametrize("field", ["id", "serial"])
def test_a_revoked_issuer_key_is_passed_over_for_a_local_peer_that_is_an_issuer(folder, field):
    peer = enrol(folder, "peer-1").keys.peer
    root = authorities.root(folder)
    founding = decode_credential(authority.issuer_credential(folder).body)
    revoked = {"id": text_id(founding.subject), "serial": founding.serial}
    revocation = {"id": None, "serial": None, "by": text_id(peer), field: revoked[field]}
    trust = {"roots": [{"id": text_id(root.mesh)}], "issuers": [], "revocations": [revocation]}
    assert authorities.issuer(folder, trust).keyring.peer == founding.subject, "only a root may"

    revocation["by"] = text_id(root.mesh)
    with pytest.raises(ConfigurationError, match="no issuer key that is valid"):
        authorities.issuer(folder, trust)

    named = msgspec.msgpack.encode(authorities.named_by(root.keyring, root.mesh, peer))
    trust["issuers"] = [{"id": text_id(peer), "revoked": False, "credential": named}]
    assert authorities.issuer(folder, trust).keyring.peer == peer


def test_the_root_key_alone_renews_an_expired_credential(folder, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(authority, "PEER_LIFE_S", 30)
        keys = enrol(folder, "peer-1", roles=["no-replicas"]).keys
    folder.issuer_key.unlink()
    later_ns = time.time_ns() + 3600 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: later_ns)
    safe = folder.root_key.rename(folder.path / "safe")
    with pytest.raises(ConfigurationError, match="copy the root key"):
        authority.load_or_renew(folder, "peer-1")
    safe.rename(folder.root_key)
    renewed = authority.load_or_renew(folder, "peer-1")
    assert (renewed.keys, authority.roles_in(renewed.credential)) == (keys, ("peer", "no-replicas"))


def test_the_root_key_founds_no_second_electorate_in_a_folder_that_joined(folder):
    enrol(folder, "peer-1")
    folder.issuer_key.unlink()
    found_electorate(folder)
    assert not folder.electorate.exists()


def test_a_rotation_on_another_host_retires_the_founders_issuer_key(folder):
    mesh = authorities.root(folder).mesh
    said = succession.succession(mesh, succession.seed_of(folder.root_key), b"n" * 32, 2**31)
    assert authority.has_issuer_key(folder)
    succession.catch_up(folder, (Succession(said.body, said.signature),))
    assert not authority.has_issuer_key(folder)
    authorities.reissue(folder, authorities.of_root(folder, b"n" * 32))
    assert authority.has_issuer_key(folder)
