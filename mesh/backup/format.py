"""The files of a backup, which docs/reference/formats.md describes.

    data/ID.NUMBER       a part: rows as MessagePack, compressed with zlib, and perhaps encrypted
    manifests/ID.json    lists the parts of each section, with their hashes

The manifest is written last and deleted first, so a backup that has one is complete. It is never
encrypted, and hashes the parts as they are stored, so a backup can be checked without a secret key.
"""

import hashlib
from typing import Annotated

import msgspec

from mesh.local.errors import MeshError
from protocols.voting.electorate import ELECTORS_LIMIT

CLEAR_FORMAT, FORMAT = 1, 2
"""Only an encrypted backup has the newer format, so that earlier releases still read the others."""
ENCRYPTED = "encrypted backups"
MANIFESTS, DATA = "manifests", "data"
ID_PATTERN = r"\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{8}"
"""The time at which a backup began, and the first four bytes of its mesh's id."""
PART_BYTES = 8 * 1024 * 1024
"""A part ends with the row that brings it to this size."""
PART_LIMIT = 512 * 1024 * 1024
MANIFEST_LIMIT = 64 * 1024 * 1024
"""The largest part, also when it is decompressed, and the largest manifest that are read."""
CONTENTS, LEDGER = "contents", "ledger"
"""The sections with the bytes of the blobs, and with the strong keys."""


class BackupError(MeshError):
    """A backup is missing or damaged, or could not be taken."""


class BackupDamaged(BackupError):
    """A backup's files could be read, and are not what was written."""


class Part(msgspec.Struct, frozen=True):
    """One file of a section."""

    number: Annotated[int, msgspec.Meta(ge=0)]
    size: int
    rows: int
    sha256: str


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """Describes a complete backup.

    Attributes:
        mesh: The id of the mesh, as text.
        generations: The generation of each partition.
        peers: The names of the peers that took part, by their ids as text.
        absent: The members that did not. What only they had is not in the backup.
        missing_blobs: The blobs in use of which no peer had an intact copy.
        expected: The ids of the peers without which the next backup is not whole.
        untrusted: The ids of those `peers` that had no right to hold replicas.
        absent_without_replicas: The ids of those `absent` that the mesh does not depend on.
        electors: How many electors the mesh had, or 0 if its release did not say.
        recipients: The public keys to which the parts are encrypted, if they are.
    """

    backup: str
    mesh: str
    release: str
    mesh_version: int
    started_wall_ns: int
    ended_wall_ns: int
    replicas: int
    generations: list[int]
    peers: dict[str, str]
    absent: list[str]
    sections: dict[str, list[Part]]
    missing_blobs: list[str] = []
    expected: list[str] = []
    untrusted: list[str] = []
    absent_without_replicas: list[str] = []
    electors: Annotated[int, msgspec.Meta(ge=0, le=ELECTORS_LIMIT)] = 0
    recipients: list[str] = []

    @property
    def is_sufficient(self) -> bool:
        """Whether it lacks at most peers without replicas, and so counts as a recent backup."""
        return len(self.absent) <= len(self.absent_without_replicas) and not self.missing_blobs

    @property
    def is_whole(self) -> bool:
        """Whether it lacks no peer and no blob."""
        return not (self.absent or self.missing_blobs)

    @property
    def partitions(self) -> int:
        """The number of partitions."""
        return len(self.generations)


class ManifestFile(msgspec.Struct, frozen=True):
    """A manifest with the hash of its exact text."""

    format: Annotated[int, msgspec.Meta(ge=1)]
    sha256: str = ""
    manifest: msgspec.Raw = msgspec.Raw(b"null")


def digest_of(data: bytes) -> str:
    """Return the hash by which a part or a manifest is checked."""
    return hashlib.sha256(data).hexdigest()


def mesh_mark(backup: str) -> str:
    """Return the end of a backup's id, which is the same for all backups of its mesh."""
    return backup.partition("-")[2]


def manifest_name(backup: str) -> str:
    """Return the name of a backup's manifest in its store."""
    return f"{MANIFESTS}/{backup}.json"


def part_name(backup: str, number: int) -> str:
    """Return the name of a part in its store."""
    return f"{DATA}/{backup}.{number:06d}"


def partition_section(partition: int) -> str:
    """Return the name of the section with a partition's rows."""
    return f"partition/{partition}"


def machine_section(machine: str, peer: str) -> str:
    """Return the name of the section with the records of one peer's state machine."""
    return f"{machine}/{peer}"
