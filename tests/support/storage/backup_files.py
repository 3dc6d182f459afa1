"""Writes small backups into a folder."""

from pathlib import Path

from pyrage import x25519

from mesh.archive.stores import Folder
from mesh.backup.format import Manifest
from mesh.backup.writer import BackupWriter, backup_id
from mesh.core.records import encode_entries
from protocols.blobs.naming import hashes_of, name_of
from protocols.blobs.records import ShelvedBlob
from protocols.identity import text_id
from protocols.partitions.storage.store import Row
from protocols.voting.ledger import Ledger

MESH, HOUR_NS = b"m" * 32, 3600 * 10**9
PEER = text_id(b"p" * 32)
ROWS = [Row(b"%02d" % number, b"value") for number in range(20)]
BLOB = ShelvedBlob(name_of(4, hashes_of(b"blob")), 4, hashes_of(b"blob"))
SECTIONS = {
    "partition/0": ROWS,
    "ledger": [Row(b"", Ledger().state())],
    f"tasks/{PEER}": [],
    f"board/{PEER}": [],
    f"blobs/{PEER}": [Row(b"", encode_entries([("blobs", BLOB)]))],
    "contents": [Row(BLOB.blob, b"blob")],
}


def new_key(file: Path) -> str:
    """Writes a secret key as `age-keygen` does, and returns its public key."""
    key = x25519.Identity.generate()
    file.write_text(f"# public key: {key.to_public()}\n{key}\n")
    return str(key.to_public())


def begun(path: Path, hour=0, mesh=MESH, absent=(), sections=SECTIONS, recipients=None):
    at = (500_000 + hour) * HOUR_NS
    writer = BackupWriter(Folder(path), backup_id(mesh, at), recipients)
    for name, rows in sections.items():
        writer.add(name, rows)
    return writer, Manifest(
        backup=backup_id(mesh, at), mesh=text_id(mesh), release="1", mesh_version=7,
        started_wall_ns=at, ended_wall_ns=at, replicas=3, generations=[1], peers={PEER: "anna"},
        absent=list(absent), sections=writer.sections,
        recipients=recipients.names if recipients else [],
    )  # fmt: skip


def written(path: Path, hour=0, **options) -> Manifest:
    writer, manifest = begun(path, hour, **options)
    writer.finish(manifest)
    return manifest
