"""Preparing a container's mesh folder before its peer starts.

    the folder   the store    what happens
    empty        no record    the founder creates or restores the mesh, and the others wait
    empty        a record     the peer joins with new keys, even if it has the founder's name
    has a peer   anything     the peer starts as it is, unless the record contradicts the folder

A founder's peer does not start before the record exists, and the record is created only once. So
no second mesh ever runs. Every step can be interrupted and repeated.
"""

import os
import socket
from collections.abc import Callable
from pathlib import Path

import msgspec

from mesh.bootstrap.commands import run_command
from mesh.bootstrap.record import RECORD, Host, Record, changing_record, create_record, read_record
from mesh.bootstrap.store import NotYet, Store
from mesh.local.discovery import SeedEntry
from mesh.runtime.transport.sockets import Address
from mesh.storage import authorities
from mesh.storage.authority import FOUNDERS, has_issuer_key, named_by, sign_by
from mesh.storage.files import remove_durably, write_atomically
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import SEED_BYTES, load_key, load_or_create, load_peer_keys, public_of
from mesh.storage.settling import Settling
from mesh.storage.succession import catch_up, current_root, load_successions, next_key
from protocols.credentials import ROLE_NO_REPLICAS, ROLE_PEER
from protocols.errors import ConfigurationError
from protocols.identity import Ed25519Keyring, peer_of_text, text_id
from protocols.succession import founded
from protocols.wire import encode

CONNECT_S = 3.0


class Plan(msgspec.Struct, frozen=True):
    """What a container is to become.

    Attributes:
        name: The name of its peer.
        door: The peer's lasting handshake address, or "" for a peer that holds no replicas.
        founding: The command that creates the mesh. It is empty except for the founder.
        others: Handshake addresses. No mesh is founded while one of them accepts connections.
    """

    name: str
    door: str = ""
    founding: tuple[str, ...] = ()
    others: tuple[str, ...] = ()


def prepare(folder: MeshFolder, store: Store, plan: Plan, say: Callable[[str], None]) -> str:
    """Make the folder ready for `mesh serve`. Return "founded", "joined" or "unchanged".

    Raises:
        NotYet: The store cannot be reached, or the mesh has yet to be founded.
        ConfigurationError: The folder and the record contradict each other.
    """
    if _has_peer(folder) and not folder.root_key.exists():
        try:
            _refresh(folder, store, plan)
        except NotYet as error:
            say(f"starting with the addresses that the folder has, because {error}")
        return "unchanged"
    if plan.founding and store.read(RECORD) is None:
        _found(folder, store, plan, say)
        outcome = "founded"
    elif _has_peer(folder):
        outcome = "unchanged"
    else:
        _join(folder, store, plan)
        outcome = "joined"
    record = _refresh(folder, store, plan)
    is_stored = folder.root_key.exists() and _root_key(folder) == record.root_key
    if is_stored and not next_key(folder.root_key).exists():
        remove_durably(folder.root_key)  # Agents can read the volume.
    return outcome


def synchronise(folder: MeshFolder, store: Store, name: str, *key_files: Path) -> Record:
    """Pass a rotated root from the folder to the store or back, and return the record.

    A new root key is looked for in the folder, and in `key_files`.

    Raises:
        NotYet: The store has no record, or cannot be reached.
        ConfigurationError: The folder and the record contradict each other.
    """
    successions = load_successions(folder)
    with changing_record(store) as record:
        _refuse_contradiction(folder, store, record, name)
        for place in (folder.root_key, *key_files):
            if len(successions) > len(record.successions) and is_current_root(folder, place):
                record.root_key, record.successions = load_key(place, "root-key"), successions
    catch_up(folder, record.successions)
    root = authorities.of_root(folder, record.root_key)
    is_outdated = folder.issuer_key.exists() and not has_issuer_key(folder)
    if is_outdated and root.keyring.peer == current_root(folder):
        authorities.reissue(folder, root)
    return record


def is_current_root(folder: MeshFolder, place: Path) -> bool:
    """Return whether a file holds the key of the latest root that the folder knows of."""
    return place.exists() and public_of(load_key(place, "root-key")) == current_root(folder)


def _has_peer(folder: MeshFolder) -> bool:
    return folder.exists() and bool(folder.peers()) and not folder.founding.exists()


def _root_key(folder: MeshFolder) -> bytes:
    return load_key(folder.root_key, "root-key")


def _refuse_contradiction(folder: MeshFolder, store: Store, record: Record, name: str) -> None:
    if folder.read().mesh != record.mesh:
        raise ConfigurationError(
            f"{folder.path} holds the mesh {folder.read().mesh}, but {record.mesh} is recorded in "
            f"{store}: attach the right volume, or an empty one to join the recorded mesh"
        )
    peer = folder.peer(name).id
    if name in record.hosts and record.hosts[name].seed.id != peer:
        raise ConfigurationError(
            f"{folder.path} holds the peer {peer}, but {record.hosts[name].seed.id} is recorded "
            f"as {name!r} in {store}: attach that peer's volume, or an empty one to replace it"
        )


def _refresh(folder: MeshFolder, store: Store, plan: Plan) -> Record:
    record = synchronise(folder, store, plan.name)
    if plan.door:
        _register(folder, store, plan)
    folder.keep_seeds(_seeds(record, plan))
    return record


def _seeds(record: Record, plan: Plan) -> list[SeedEntry]:
    return [host.seed for name, host in record.hosts.items() if name != plan.name]


def _found(folder: MeshFolder, store: Store, plan: Plan, say: Callable[[str], None]) -> None:
    if not _has_peer(folder):
        if running := next(filter(_accepts_connections, plan.others), None):
            raise NotYet(
                f"no mesh is recorded in {store}, but a peer runs at {running}: restore the "
                "record from your copy, or stop all peers to found a new mesh"
            )
        for row in run_command(folder, *plan.founding, "--name", plan.name):
            say(msgspec.json.encode(row).decode())
    mesh, hosts = folder.read(), {plan.name: _host(folder, plan)}
    successions = load_successions(folder)
    create_record(store, Record(mesh.mesh, mesh.name, _root_key(folder), successions, hosts))


def _accepts_connections(door: str) -> bool:
    address = Address.parse(door)
    try:
        socket.create_connection((address.host, address.port), CONNECT_S).close()
    except OSError:
        return False
    return True


def _join(folder: MeshFolder, store: Store, plan: Plan) -> None:
    """Sign a credential with the recorded root key. No other peer needs to run for that."""
    record = read_record(store)
    mesh = peer_of_text(record.mesh)
    settling = Settling(folder.path, mesh, plan.name)
    # Only a lasting peer keeps its issuer key. The others renew their credentials at an issuer.
    seed = os.urandom(SEED_BYTES)
    kept = load_or_create(folder.issuer_key, "issuer-key", lambda: seed) if plan.door else None
    issuer = Ed25519Keyring(kept or seed, mesh)
    named = named_by(Ed25519Keyring(record.root_key, mesh), mesh, issuer.peer)
    if plan.door:
        write_atomically(folder.issuer_credential, encode(named))
        catch_up(folder, record.successions)
        # This comes before the folder is complete, so an old volume never displaces a newer one.
        _register(folder, store, plan)
    roles = FOUNDERS if plan.door else (ROLE_PEER, ROLE_NO_REPLICAS)
    chain = sign_by(issuer, named, mesh, settling.keys.peer, settling.keys.curve_public, roles)
    settling.settle(founded(chain, record.successions), record.name, _seeds(record, plan))


def _host(folder: MeshFolder, plan: Plan) -> Host:
    keys = load_peer_keys(folder.peer_folder(plan.name).key)
    curve = keys.curve_public.hex()
    seed = SeedEntry(id=text_id(keys.peer), door=plan.door, curve=curve, name=plan.name)
    return Host(seed, sorted(authorities.issuers_here(folder)))


def _register(folder: MeshFolder, store: Store, plan: Plan) -> None:
    new = _host(folder, plan)
    with changing_record(store) as record:
        old = record.hosts.get(plan.name, new)
        if old.seed.id == new.seed.id:
            new.replaces, new.is_appointed = old.replaces, old.is_appointed
        else:
            new.replaces = [*old.replaces, old.seed.id]
        new.issuers = list(dict.fromkeys(old.issuers + new.issuers))
        record.hosts[plan.name] = new
