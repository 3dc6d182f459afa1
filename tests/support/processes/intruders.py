"""Who dials real peers' ports: with good credentials, wrong ones, and none."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import msgspec
import trio
import zmq

from mesh.runtime.transport.handshake import Accepted, TurnedAway
from mesh.runtime.transport.monitor import LinkEvent
from mesh.runtime.transport.sockets import CurveKeys, Sockets
from mesh.storage.authority import create_mesh
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import load_key
from protocols.credentials import (
    ROLE_PEER,
    Credential,
    SignedCredential,
    encode_chain,
    issue,
)
from protocols.identity import Ed25519Keyring
from tests.support.processes.rig import LocalMesh
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import Stranger, hello

SEED = bytes([13]) * 32
DAY_S = 24 * 3600
CONNECTION_TRIES = 100


class Issuer:
    """Signs credentials with the issuer's key of a mesh folder, as its operator could."""

    def __init__(self, folder: MeshFolder) -> None:
        self.root = load_key(folder.root_public, "root-public")
        self._keyring = Ed25519Keyring(load_key(folder.issuer_key, "issuer-key"), self.root)
        self._own = msgspec.msgpack.decode(
            folder.issuer_credential.read_bytes(), type=SignedCredential
        )

    def chain(self, curve: bytes, *, begins_in_s: int = -60, ends_in_s: int = DAY_S) -> bytes:
        """A credential chain for the intruder and this CURVE key."""
        now_s = int(time.time())
        credential = Credential(
            mesh=self.root,
            subject=Ed25519Keyring(SEED, self.root).peer,
            curve=curve,
            roles=(ROLE_PEER,),
            spaces=("default",),
            not_before_s=now_s + begins_in_s,
            not_after_s=now_s + ends_in_s,
            serial=7,
        )
        return encode_chain(self._own, issue(self._keyring, credential))


def other_mesh(path: Path) -> Issuer:
    """The issuer of a mesh that is not the one at the door."""
    return Issuer(create_mesh(path, "other"))


@asynccontextmanager
async def connected(
    mesh: LocalMesh, name: str, keys: CurveKeys, address: str = "", server_key: bytes = b""
) -> AsyncIterator[Stranger]:
    """A connection to a peer's door, or to its data port by that address; it may not be up yet."""
    entry = mesh.folder.peer(name)
    sockets = Sockets(keys)
    try:
        key = server_key or bytes.fromhex(entry.curve)
        kind = zmq.PUSH if address else zmq.DEALER
        with closing(Stranger(sockets, key, address or entry.door, kind)) as one:
            yield one
    finally:
        await sockets.terminate()


async def shake_hands(mesh: LocalMesh, name: str, credential: bytes, keys: CurveKeys) -> str:
    """Shows a credential at a peer's door: "accepted", or why not."""
    async with connected(mesh, name, keys) as stranger:
        assert await stranger.handshake() is LinkEvent.READY
        stranger.send(hello(credential))
        match await stranger.answer():
            case Accepted():
                return "accepted"
            case TurnedAway(kind=kind):
                return kind
            case other:
                return type(other).__name__


@asynccontextmanager
async def admitted(
    mesh: LocalMesh, name: str, keys: CurveKeys | None = None
) -> AsyncIterator[Stranger]:
    """A connection to a peer's data port, come by honestly."""
    keys = keys or new_curve_keys()
    async with connected(mesh, name, keys) as stranger:
        assert await stranger.handshake() is LinkEvent.READY
        stranger.send(hello(Issuer(mesh.folder).chain(keys.public)))
        answer = await stranger.answer()
        assert isinstance(answer, Accepted)
    # A peer ends a connection by its descriptor, which a newcomer may have been given meanwhile.
    # The newcomer then connects again, as a real peer does.
    for _ in range(CONNECTION_TRIES):
        async with connected(mesh, name, keys, answer.data_address) as inside:
            if (event := await inside.handshake()) is LinkEvent.READY:
                yield inside
                return
        assert event is LinkEvent.LOST
        await trio.sleep(0.1)
    raise AssertionError("the peer ended every connection during its handshake")
