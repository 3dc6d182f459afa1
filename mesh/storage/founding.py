"""Founding the partitions of a new mesh in the stores of its first peers.

A new mesh folder holds the file ``founding``. While it exists no peer has run, because every start
finishes the founding first, and the file is removed last. So an interrupted founding is simply
repeated, and a finished one never is: a peer that loses its store later joins with new replicas.
"""

import contextlib

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.local.ipc.discovery import PeerEntry
from mesh.storage.files import refusing_unwritable, remove_durably, write_atomically
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import load_key
from mesh.storage.store.writer import StoreWriter
from mesh.storage.version_file import write_version
from protocols.errors import ConfigurationError
from protocols.identity import peer_of_text
from protocols.partitions.founding import check_numbers, found
from protocols.partitions.membership.members import site_at
from protocols.partitions.membership.placement import Site
from protocols.partitions.parameters import DEFAULT_PARTITIONS, REPLICATION_FACTORS
from protocols.versions import NEWEST_VERSION


class FoundingSettings(msgspec.Struct, frozen=True):
    """How many partitions a new mesh has, and how many replicas each of them."""

    partitions: int = DEFAULT_PARTITIONS
    replicas: int = REPLICATION_FACTORS[0]

    def __post_init__(self) -> None:
        """Raise `ConfigurationError` if a number is out of range."""
        check_numbers(self.partitions, self.replicas)


DEFAULT_FOUNDING = FoundingSettings()


def plan_founding(folder: MeshFolder, settings: FoundingSettings) -> None:
    """Note in a new folder that its partitions have yet to be founded."""
    write_atomically(folder.founding, msgspec.json.encode(settings))


def found_partitions(folder: MeshFolder) -> None:
    """Make the peers of a new folder the founders of its partitions. Do nothing in other folders.

    Peers that may not hold replicas are left out.

    Raises:
        ConfigurationError: The folder cannot be used.
        StorageFailed: The disk refused.
    """
    with folder.locked():
        if not folder.founding.exists():
            return
        settings, entries = _read_settings(folder), folder.peers()
        mesh = load_key(folder.root_public, "root-public")
        entries = [each for each in entries if folder.peer_folder(each.name).may_hold_replicas()]
        founders = [_site_of(entry) for entry in entries]
        numbers = settings.partitions, settings.replicas
        for entry, site in zip(entries, founders, strict=True):
            path = folder.peer_folder(entry.name).store
            # An interrupted founding may have had other founders.
            with refusing_unwritable(path):
                for file in path.parent.glob(f"{path.name}*"):
                    file.unlink()
            write_version(path.parent, NEWEST_VERSION)
            with contextlib.closing(StoreWriter(path, mesh, site.peer)) as store:
                store.apply(found(site.peer, founders, *numbers, sole_voter=founders[0].peer))
        remove_durably(folder.founding)


def _read_settings(folder: MeshFolder) -> FoundingSettings:
    try:
        return msgspec.json.decode(folder.founding.read_bytes(), type=FoundingSettings)
    except (OSError, *UNDECODABLE) as error:
        raise ConfigurationError(
            f"cannot read {folder.founding}: {error}; no peer of this mesh has run yet, so delete "
            f"{folder.path} and create the mesh again"
        ) from None


def _site_of(entry: PeerEntry) -> Site:
    return site_at(peer_of_text(entry.id), entry.door, entry.labels)
