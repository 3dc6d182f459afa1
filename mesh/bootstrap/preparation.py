"""Preparing a container's mesh folder before its peer starts.

    the folder   the store    what happens
    empty        no mesh      the peer reports that. Once all have, the founder creates or restores
                              the mesh, and hands the root key to the admin
    empty        a roster     the peer joins with new keys, even if it has the founder's name
    has a peer   anything     the peer starts as it is, unless the roster contradicts the folder

The founder's peer does not start before the admin has recorded its mesh. Every step can be
interrupted and repeated.
"""

import os
import stat
from collections.abc import Callable, Sequence

import msgspec

from mesh.bootstrap import admin
from mesh.bootstrap.commands import run_command
from mesh.bootstrap.record import (
    ROSTER,
    Founding,
    Host,
    Record,
    Roster,
    changing_roster,
    refuse_other_mesh,
)
from mesh.bootstrap.store import NotYet, Store
from mesh.local.ipc.discovery import SeedEntry
from mesh.storage import authorities
from mesh.storage.authority import FOUNDERS, NotAdmitted, load_peer, roles_in, sign_by
from mesh.storage.files import refusing_unwritable, remove_durably, write_atomically
from mesh.storage.folder import MeshFolder
from mesh.storage.join_folder import Settling
from mesh.storage.keys import PeerKeys, load_key, load_peer_keys, public_of
from mesh.storage.succession import catch_up, current_root, load_successions, next_key
from protocols.credentials import OVER, ROLE_NO_REPLICAS, ROLE_PEER, decode_chain
from protocols.errors import ConfigurationError
from protocols.identity import Ed25519Keyring, peer_of_text, text_id
from protocols.succession import founded


class Plan(msgspec.Struct, frozen=True):
    """What a container is to become.

    Attributes:
        name: The name of its peer.
        door: The peer's lasting handshake address, or "" for a short-lived peer without replicas.
        founding: The command that creates the mesh. It is empty except for the founder.
        admin_of: How many peers a new mesh starts with. It is 0 except for the admin.
    """

    name: str
    door: str = ""
    founding: tuple[str, ...] = ()
    admin_of: int = 0

    @property
    def holds_replicas(self) -> bool:
        """Whether the peer stores partitions."""
        return bool(self.door) and not self.admin_of


def prepare(folder: MeshFolder, store: Store, plan: Plan, say: Callable[[str], None]) -> str:
    """Make the folder ready for `mesh serve`. Return "founded", "joined" or "unchanged".

    Raises:
        NotYet: The store cannot be reached, or the mesh has yet to be founded.
        ConfigurationError: The folder and the store contradict each other.
    """
    _restore_modes(folder, plan.name, say)
    if _has_peer(folder) and not folder.root_key.exists():
        try:
            _refresh(folder, store, plan)
        except NotYet as error:
            say(f"starting with the addresses that the folder has, because {error}")
        return "unchanged"
    if plan.holds_replicas:
        _take_part_in_founding(folder, store, plan, say)
    outcome = "founded" if plan.founding else "unchanged"
    if not _has_peer(folder):
        if plan.admin_of:
            admin.open_roster(folder, store, plan.admin_of)
        _join(folder, store, plan)
        outcome = "joined"
    recorded_root = _refresh(folder, store, plan).issuer_credential.signer
    is_stored = folder.root_key.exists() and public_of(_root_key(folder)) == recorded_root
    if is_stored and not next_key(folder.root_key).exists():
        remove_durably(folder.root_key)  # Agents can read the volume.
    return outcome


def _restore_modes(folder: MeshFolder, name: str, say: Callable[[str], None]) -> None:
    """Undo what a kubelet does for `fsGroup`. Nobody can run chmod in a pod that does not start."""
    place = folder.peer_folder(name).path
    for path in (folder.path, place, *folder.path.glob("*.key*"), *place.glob("*.key")):
        # The root of a volume is not the peer's to change.
        if path.exists() and path.stat().st_uid == os.geteuid():
            mode = stat.S_IMODE(path.stat().st_mode)
            if mode & stat.S_IRWXG and not mode & stat.S_IRWXO:
                with refusing_unwritable(path):
                    path.chmod(mode & stat.S_IRWXU)
                say(f"{path} was open to its group, and is private again")


def _has_peer(folder: MeshFolder) -> bool:
    return folder.exists() and bool(folder.peers()) and not folder.founding.exists()


def _root_key(folder: MeshFolder) -> bytes:
    return load_key(folder.root_key, "root-key")


def _take_part_in_founding(
    folder: MeshFolder, store: Store, plan: Plan, say: Callable[[str], None]
) -> None:
    with ROSTER.changing(store) as founding:
        if not isinstance(founding, Founding):
            return
        if plan.founding or not _has_peer(folder):
            founding.empty = sorted({*founding.empty, plan.name})
    if not plan.founding or founding.record or len(founding.empty) < founding.founders:
        return
    if not _has_peer(folder):
        for row in run_command(folder, *plan.founding, "--name", plan.name, warn=say):
            say(msgspec.json.encode(row).decode())
    mesh, hosts = folder.read(), {plan.name: _host(folder, plan)}
    record = Record(mesh.mesh, mesh.name, _root_key(folder), load_successions(folder), hosts)
    with ROSTER.changing(store) as founding:
        if isinstance(founding, Founding) and founding.record is None:
            founding.record = record


def _join(folder: MeshFolder, store: Store, plan: Plan) -> None:
    """Sign a credential with the roster's issuer key. No other peer needs to run for that."""
    with changing_roster(store) as roster:
        settling = Settling(folder.path, peer_of_text(roster.mesh), plan.name)
        # This comes before the folder is complete, so a complete one is never taken for a new one.
        _register(folder, roster, plan)
    roles = FOUNDERS if plan.holds_replicas else (ROLE_PEER, ROLE_NO_REPLICAS)
    settling.settle(_sign(roster, settling.keys, roles), roster.name, _seeds(roster, plan))


def _sign(roster: Roster, keys: PeerKeys, roles: Sequence[str]) -> bytes:
    mesh = peer_of_text(roster.mesh)
    issuer = Ed25519Keyring(roster.issuer_key, mesh)
    chain = sign_by(issuer, roster.issuer_credential, mesh, keys.peer, keys.curve_public, roles)
    return founded(chain, roster.successions)


def _refresh(folder: MeshFolder, store: Store, plan: Plan) -> Roster:
    if folder.peer_folder(plan.name).revoked.exists():
        raise ConfigurationError(
            f"the peer in {folder.path} was revoked, and cannot start again: attach an empty "
            "volume to join as a new peer. On Kubernetes, delete the pod and its volume claim"
        )
    if plan.admin_of:
        admin.synchronise(folder, store)
    with changing_roster(store) as roster:
        refuse_other_mesh(folder, store, roster.mesh)
        peer, host = folder.peer(plan.name).id, roster.hosts.get(plan.name)
        # A volume that was only mislaid may return until it is revoked. It may have the last copy.
        if host is not None and peer not in (host.seed.id, *host.replaces):
            raise ConfigurationError(
                f"{folder.path} holds the peer {peer}, but {host.seed.id} is recorded as "
                f"{plan.name!r} in {store}: attach that peer's volume, or an empty one to replace "
                "it"
            )
        _register(folder, roster, plan)
    catch_up(folder, roster.successions)
    folder.keep_seeds(_seeds(roster, plan))
    if roster.issuer_credential.signer == current_root(folder) and _is_outdated(folder, plan.name):
        place = folder.peer_folder(plan.name)
        roles = roles_in(place.credential.read_bytes())
        write_atomically(place.credential, _sign(roster, load_peer_keys(place.key), roles))
    return roster


def _is_outdated(folder: MeshFolder, name: str) -> bool:
    """Return whether a credential has expired, or goes back to a root that was replaced."""
    try:
        chain, _, _ = decode_chain(load_peer(folder, name).credential)
    except NotAdmitted as error:
        return error.kind in OVER
    return chain.issuer.signer != current_root(folder)


def _seeds(roster: Roster, plan: Plan) -> list[SeedEntry]:
    return [host.seed for name, host in roster.hosts.items() if name != plan.name]


def _host(folder: MeshFolder, plan: Plan) -> Host:
    keys = load_peer_keys(folder.peer_folder(plan.name).key)
    curve = keys.curve_public.hex()
    seed = SeedEntry(id=text_id(keys.peer), door=plan.door, curve=curve, name=plan.name)
    return Host(seed, sorted(authorities.issuers_here(folder)))


def _register(folder: MeshFolder, roster: Roster, plan: Plan) -> None:
    if not plan.door:
        return
    new = _host(folder, plan)
    old = roster.hosts.get(plan.name, new)
    new.is_appointed = old.is_appointed and old.seed.id == new.seed.id
    new.replaces = [peer for peer in (*old.replaces, old.seed.id) if peer != new.seed.id]
    new.issuers = list(dict.fromkeys(old.issuers + new.issuers))
    roster.hosts[plan.name] = new
