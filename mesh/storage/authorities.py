"""Who can sign statements with the keys of a mesh folder: its root, its issuers."""

import os
import time
from pathlib import Path
from typing import Any

import msgspec

from mesh.storage.authority import ISSUER_LIFE_S, issuer_credential, named_by
from mesh.storage.files import refusing_unwritable, write_atomically
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import SEED_BYTES, create_key, load_key, load_peer_keys, public_of
from protocols.credentials import (
    SignedCredential,
    decode_credential,
)
from protocols.errors import ConfigurationError
from protocols.identity import Ed25519Keyring, Keyring, peer_of_text, text_id
from protocols.statements import REASON_LIMIT, IssuerNamed, Revocation, encode_authority
from protocols.wire import encode, seal


class Authority(msgspec.Struct, frozen=True):
    """A key that may sign statements; `named` is an issuer's credential, None for a root."""

    keyring: Keyring
    mesh: bytes
    named: SignedCredential | None = None

    def revocation(self, subject: bytes, serial: int, reason: str) -> bytes:
        """An encoded, signed revocation, of a key or of a serial number."""
        authority = encode_authority(self.named)
        said = Revocation(subject, serial, reason[:REASON_LIMIT], int(time.time()), authority)
        return encode(seal(self.keyring, said))

    def naming(self, peer: bytes, earlier_ends_s: int = 0) -> tuple[bytes, int]:
        """Return an encoded, signed statement that a peer is an issuer, and until when.

        Peers keep the appointment that begins later. So one that replaces an earlier one, which
        ends at `earlier_ends_s`, begins at least a second after it.
        """
        signed = named_by(self.keyring, self.mesh, peer, earlier_ends_s - ISSUER_LIFE_S + 1)
        credential = decode_credential(signed.body)
        assert credential is not None, "what was just signed"
        return encode(seal(self.keyring, IssuerNamed(encode(signed)))), credential.not_after_s


def root(folder: MeshFolder, path: Path | None = None) -> Authority:
    """The root, by the key in the folder or in a file elsewhere.

    Raises:
        ConfigurationError: it is not there, or cannot be used.
    """
    mesh = load_key(folder.root_public, "root-public")
    place = path or folder.root_key
    if not place.exists():
        raise ConfigurationError(
            f"this command needs the mesh's root key, but {place} does not exist: run it where "
            "the key is, or give the key file with --root-key"
        )
    return Authority(Ed25519Keyring(load_key(place, "root-key"), mesh), mesh)


def of_root(folder: MeshFolder, seed: bytes) -> Authority:
    """A root by its key, which nobody need know of yet."""
    mesh = load_key(folder.root_public, "root-public")
    return Authority(Ed25519Keyring(seed, mesh), mesh)


def key_of(text: str) -> bytes:
    """The key behind an id."""
    return peer_of_text(text)


def issuer(folder: MeshFolder, trust: dict[str, Any]) -> Authority:
    """Return an issuer that is not revoked: the folder's founding one, or else a local peer.

    Args:
        folder: the mesh's folder.
        trust: a peer's answer to the request ``trust``.

    Raises:
        ConfigurationError: there is none, or its files cannot be used.
    """
    mesh = load_key(folder.root_public, "root-public")
    if folder.issuer_key.exists() and folder.issuer_credential.exists():
        keyring = Ed25519Keyring(load_key(folder.issuer_key, "issuer-key"), mesh)
        signed = issuer_credential(folder)
        if not _is_revoked(signed, trust):
            return Authority(keyring, mesh, signed)
    known = {row["id"]: row for row in trust["issuers"] if not row["revoked"]}
    for entry in folder.peers():
        row = known.get(entry.id)
        if row is not None:
            keys = load_peer_keys(folder.peer_folder(entry.name).key)
            signed = msgspec.msgpack.decode(row["credential"], type=SignedCredential)
            return Authority(Ed25519Keyring(keys.seed, mesh), mesh, signed)
    raise ConfigurationError(
        f"{folder.path} has no issuer key that is valid, and none of its peers is an issuer: run "
        "this where the mesh was created, or ask whoever has the root key to run `mesh issuer add` "
        "for a peer of this folder"
    )


def _is_revoked(issuer: SignedCredential, trust: dict[str, Any]) -> bool:
    """Return whether a root has revoked an issuer's key or the serial number of its credential."""
    credential = decode_credential(issuer.body)
    roots = {row["id"] for row in trust["roots"]}
    return credential is not None and any(
        row["id"] == text_id(credential.subject) or row["serial"] == credential.serial
        for row in trust["revocations"]
        if row["by"] in roots
    )


def replace_issuer(folder: MeshFolder, by: Authority) -> None:
    """Gives the folder another issuer's key, named by the root; the old files are put aside.

    Raises:
        ConfigurationError: the folder cannot be written to.
    """
    with folder.locked(), refusing_unwritable(folder.issuer_key):
        for path in (folder.issuer_key, folder.issuer_credential):
            path.replace(path.with_name(f"{path.name}.revoked"))
        seed = os.urandom(SEED_BYTES)
        create_key(folder.issuer_key, "issuer-key", seed)
        named = named_by(by.keyring, by.mesh, public_of(seed))
        write_atomically(folder.issuer_credential, encode(named))


def reissue(folder: MeshFolder, by: Authority) -> None:
    """The folder's issuer keeps its key, and is named anew by a later root.

    Raises:
        ConfigurationError: there is none here, or the folder cannot be written to.
    """
    issuer_key = public_of(load_key(folder.issuer_key, "issuer-key"))
    write_atomically(folder.issuer_credential, encode(named_by(by.keyring, by.mesh, issuer_key)))


def issuers_here(folder: MeshFolder) -> set[str]:
    """The id of the folder's founding issuer, where it has its key."""
    if not folder.issuer_key.exists():
        return set()
    return {text_id(public_of(load_key(folder.issuer_key, "issuer-key")))}
