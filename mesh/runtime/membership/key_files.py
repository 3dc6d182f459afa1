"""Reads which keys a mesh folder holds, and keeps what a peer has learned of other folders."""

from pathlib import Path

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.storage.files import write_atomically
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import load_key, load_peer_keys
from protocols.errors import ConfigurationError
from protocols.gossip.held_keys import HeldKeys, prove
from protocols.identity import Ed25519Keyring, text_id

REGISTER_FILE = "key-register.json"


class Holder(msgspec.Struct):
    """What is known of the private keys in one peer's folder. The peer may have long left.

    Keys are named by their ids as text.

    Attributes:
        signer: The issuer that signed the last credential which the peer showed.
        has_reported: The peer has said which keys its folder holds.
        peer_keys, issuer_keys: The keys of other peers, and of issuers, that it has ever proved to
            hold.
        has_root: The peer's last report named a root key.
        had_root: Any of its reports did.
    """

    name: str = ""
    address: str = ""
    signer: str = ""
    has_reported: bool = False
    peer_keys: list[str] = []
    issuer_keys: list[str] = []
    has_root: bool = False
    had_root: bool = False


class Register(msgspec.Struct):
    """The stored record of which keys each peer holds, and of when each issuer's right ends.

    Both are keyed by id, oldest first.
    """

    peers: dict[str, Holder] = {}
    issuers: dict[str, int | None] = {}


def held_keys(folder: MeshFolder, mesh: bytes, peer: bytes) -> HeldKeys:
    """Return a peer's report of the keys in its mesh folder, with proofs of possession.

    It covers the issuer's key and the first peer's key, and says whether the root key is there.

    Raises:
        ConfigurationError: One of them cannot be read.
    """
    first = issuer = None
    entries = folder.peers()
    if entries and entries[0].id != text_id(peer):
        seed = load_peer_keys(folder.peer_folder(entries[0].name).key).seed
        first = prove(Ed25519Keyring(seed, mesh), peer)
    if folder.issuer_key.exists():
        issuer = prove(Ed25519Keyring(load_key(folder.issuer_key, "issuer-key"), mesh), peer)
    return HeldKeys(first, issuer, folder.root_key.exists())


def load_register(place: Path) -> Register:
    """Read from a peer's folder its record of which keys the other peers hold.

    Raises:
        ConfigurationError: The file cannot be read.
    """
    path = place / REGISTER_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=Register)
    except FileNotFoundError:
        return Register()
    except (OSError, *UNDECODABLE) as error:
        raise ConfigurationError(f"cannot read {path}: {error}") from None


def save_register(place: Path, encoded: bytes) -> None:
    """Replace the register in a peer's folder, durably.

    Raises:
        ConfigurationError: The folder cannot be written to.
    """
    write_atomically(place / REGISTER_FILE, encoded)
