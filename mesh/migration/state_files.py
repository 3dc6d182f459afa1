"""The file in which ``mesh migrate --export`` carries one host's state to the founding host.

It is a line that names the format, a BLAKE2b checksum, and the MessagePack of `HostState`.
"""

from hashlib import blake2b
from pathlib import Path

import msgspec

from mesh.migration.old_journals import PeerState
from mesh.storage.files import write_atomically
from protocols.errors import ConfigurationError
from protocols.identity import text_id
from protocols.wire import encode

HEADER = b"stigmesh migration 1\n"
CHECKSUM_BYTES = 16


class HostState(msgspec.Struct, frozen=True):
    """The peers of one mesh folder."""

    mesh: bytes
    peers: list[PeerState]


def write_state(path: Path, state: HostState) -> None:
    """Write the file durably, for this user alone.

    Raises:
        ConfigurationError: It cannot be written, or would replace a file of another kind.
    """
    if path.exists() and not _read(path, len(HEADER)).startswith(HEADER):
        raise ConfigurationError(f"{path} exists, and is not an export: choose another name")
    body = encode(state)
    write_atomically(path, HEADER + _checksum(body) + body)


def read_peers(path: Path, mesh: bytes) -> list[PeerState]:
    """Return the peers in a file.

    Raises:
        ConfigurationError: It is not such a file, is damaged, or belongs to another mesh.
    """
    data = _read(path)
    if not data.startswith(HEADER):
        raise ConfigurationError(f"{path} was not written by `mesh migrate --export`")
    start = len(HEADER) + CHECKSUM_BYTES
    body = data[start:]
    if data[len(HEADER) : start] != _checksum(body):
        raise ConfigurationError(f"{path} is damaged or incomplete: copy it from its host again")
    state = msgspec.msgpack.decode(body, type=HostState)
    if state.mesh != mesh:
        raise ConfigurationError(
            f"{path} comes from the mesh {text_id(state.mesh)}, and this folder holds "
            f"{text_id(mesh)}: check --dir on both hosts"
        )
    return state.peers


def _read(path: Path, size: int = -1) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(size)
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}") from None


def _checksum(body: bytes) -> bytes:
    return blake2b(body, digest_size=CHECKSUM_BYTES).digest()
