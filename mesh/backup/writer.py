"""Writes the files of one backup, holding one part in memory at a time."""

import tempfile
import zlib
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from mesh.archive.stores import Store
from mesh.backup import format as layout
from mesh.backup.encryption import Recipients
from mesh.backup.format import BackupError, Manifest, ManifestFile, Part
from mesh.definitions.quantities import size_text
from protocols.machine import MILLISECOND_NS
from protocols.partitions.storage.store import Row


def backup_id(mesh: bytes, wall_ns: int) -> str:
    """Return the id of a backup of this mesh that begins at this time."""
    seconds, milliseconds = divmod(wall_ns // MILLISECOND_NS, 1000)
    time = datetime.fromtimestamp(seconds, UTC)
    return f"{time:%Y%m%dT%H%M%S}.{milliseconds:03d}Z-{mesh[:4].hex()}"


class BackupWriter:
    """A backup that is being written. It does not count until `finish` has returned.

    Attributes:
        sections: The parts that have been written, for the manifest.
    """

    def __init__(self, store: Store, backup: str, recipients: Recipients | None = None) -> None:
        self._store = store
        self._recipients = recipients
        self._id = backup
        self._names: list[str] = []
        self.sections: dict[str, list[Part]] = {}

    def add(self, section: str, rows: Iterable[Row]) -> None:
        """Write a section, which may be empty."""
        parts = self.sections[section] = []
        batch: list[Row] = []
        size = 0
        for row in rows:
            batch.append(row)
            size += len(row.key) + len(row.value)
            if size >= layout.PART_BYTES:
                parts.append(self._write_part(batch))
                batch, size = [], 0
        if batch:
            parts.append(self._write_part(batch))

    def finish(self, manifest: Manifest) -> None:
        """Write the manifest, unless some of the parts have been deleted in the meantime."""
        present = {f"{layout.DATA}/{name}" for name in self._store.names(layout.DATA)}
        if not present.issuperset(self._names):
            raise BackupError(f"files of {self._id} were deleted while it was taken. Try again")
        text = msgspec.json.encode(manifest)
        format = layout.FORMAT if self._recipients else layout.CLEAR_FORMAT
        file = ManifestFile(format, layout.digest_of(text), msgspec.Raw(text))
        self._names = []  # A write that fails may still arrive, so the parts must stay.
        self._create(layout.manifest_name(self._id), msgspec.json.encode(file) + b"\n")

    def discard(self) -> None:
        """Delete the parts, unless the backup may be complete."""
        while self._names:
            self._store.delete(self._names.pop())

    def _write_part(self, rows: list[Row]) -> Part:
        plain = msgspec.msgpack.encode(rows)
        data = zlib.compress(plain, 1)
        if self._recipients:
            data = self._recipients.encrypt(data)
        if max(len(plain), len(data)) > layout.PART_LIMIT:
            raise BackupError(f"a record is over the limit of {size_text(layout.PART_LIMIT)}")
        number = len(self._names)
        self._create(name := layout.part_name(self._id, number), data)
        self._names.append(name)
        return Part(number, len(data), len(rows), layout.digest_of(data))

    def _create(self, name: str, data: bytes) -> None:
        try:
            with tempfile.TemporaryDirectory(prefix="mesh-backup-") as scratch:
                file = Path(scratch, "new")
                file.write_bytes(data)
                if self._store.create(name, file):
                    return
                # If a bucket's answer is lost, the repeated request finds the first one's file.
                found = self._store.local(name, Path(scratch))
                if found is None or found.read_bytes() != data:
                    raise BackupError(f"{name} exists already. Take the backup again")
        except OSError as error:
            text = f"a temporary file cannot be written: {error}"
            raise BackupError(f"{text}. Set TMPDIR to a folder with free space") from None
