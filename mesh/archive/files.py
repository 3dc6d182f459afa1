"""The files of an archive, and how far they reach.

Each feed of ends has a folder of numbered files. A file says in its own metadata how far it and
all before it reach in each partition, so there is no position that could disagree with the data.
Only a writer that has read file N can create file N + 1, and only one such writer succeeds.

A file is created only if its name is free, by `If-None-Match` or a hard link. One sequence of files
serves all partitions, because one for each would make 16 times as many small files.

A run that ends again after a redrive goes to a second folder. A file cannot be changed when one of
its runs is redriven. So first ends and later ends are two feeds, and `runs/` has each run once
whatever happens to it afterwards. A redriven task keeps a copy of its first end, so that the
contents of `runs/` do not depend on when the archiver came. That copy has no steps, because they
would double the size of the workflow. Holding back failed runs until they can no longer be redriven
would have delayed them by the whole retention. A reader of the plain files has to look into
`redriven/` for the newest state of a run. A recovery can undo ends that are already archived, and a
run that then ends again has a second row.
"""

import re
from pathlib import Path

import duckdb
import msgspec

from mesh.archive.database import connect, file_literal, literal
from mesh.archive.errors import ArchiveError, StoreUnavailable
from mesh.archive.positions import Position
from mesh.archive.rows import RowFile
from mesh.archive.stores import store_at
from mesh.definitions.limits import UNDECODABLE
from protocols.tasks.rows.feeds import FIRST, LATER

FORMAT = 1
LABEL = "archive.json"
FOLDERS = {FIRST: "runs", LATER: "redriven"}
METADATA_KEY = "stigmesh"
_NAME = re.compile(r"[0-9]{10}\.parquet")


class _Label(msgspec.Struct):
    format: int
    mesh: str


class Archive:
    """One archive. Its methods raise `ArchiveError` or `StoreUnavailable`."""

    def __init__(self, target: str) -> None:
        """Take a folder or an ``s3://`` address. Nothing is read yet."""
        self.target = target
        self._store = store_at(target)

    def claim(self, mesh: str, scratch: Path) -> None:
        """Make it the archive of this mesh, unless it belongs to another."""
        label = scratch / "label"
        label.write_bytes(msgspec.json.encode(_Label(FORMAT, mesh)))
        if self._store.create(LABEL, label) and self._store.create(LABEL, label):
            raise ArchiveError(
                f"{self.target} has overwritten a file that it was told only to create, so it "
                "could lose runs: use a server that supports conditional writes (If-None-Match)"
            )
        self.check(mesh, scratch)

    def check(self, mesh: str | None, scratch: Path) -> None:
        """Check that it is an archive that this release reads, and that of `mesh` if given."""
        path = self._store.local(LABEL, scratch)
        if path is None:
            raise StoreUnavailable(
                f"there is no archive at {self.target}, because {LABEL} is missing: check the name "
                "and that it is mounted, or create an archive with `mesh history archive`"
            )
        try:
            label = msgspec.json.decode(path.read_bytes(), type=_Label)
        except (OSError, *UNDECODABLE) as error:
            raise self._unreadable(LABEL, error) from None
        if label.format != FORMAT:
            text = f"{self.target} has format {label.format}, and this release reads {FORMAT}"
            raise ArchiveError(f"{text}: use the release that wrote it")
        if mesh not in (None, label.mesh):
            raise ArchiveError(
                f"{self.target} is the archive of another mesh: give each mesh its own folder or "
                "prefix, or query this one alone with `mesh history sql --no-live`"
            )

    def names(self, feed: int) -> list[str]:
        """Return the names of a feed's files, oldest first."""
        found = filter(_NAME.fullmatch, self._store.names(FOLDERS[feed]))
        return [f"{FOLDERS[feed]}/{name}" for name in sorted(found)]

    def local(self, name: str, scratch: Path) -> Path:
        """Return a file on this host. One that has to be downloaded is put into `scratch`."""
        path = self._store.local(name, scratch)
        if path is None:
            raise StoreUnavailable(f"{name} was deleted from {self.target} just now: try again")
        return path

    def position(self, feed: int, scratch: Path) -> Position:
        """Return how far a feed has been archived."""
        names = self.names(feed)
        return self.position_in(self.local(names[-1], scratch), scratch) if names else Position()

    def position_in(self, file: Path, scratch: Path) -> Position:
        """Return the position that one of its files has recorded."""
        query = f"SELECT value FROM parquet_kv_metadata({file_literal(file)}) WHERE key = ?"
        try:
            with connect(scratch) as database:
                (found,) = database.execute(query, [METADATA_KEY.encode()]).fetchone() or (b"{}",)
            position = msgspec.json.decode(found, type=Position)
        except (duckdb.Error, *UNDECODABLE) as error:
            raise self._unreadable(f"{file.parent.name}/{file.name}", error) from None
        if position.file != int(file.stem):
            raise self._unreadable(f"{file.parent.name}/{file.name}", "its position is missing")
        return position

    def append(self, feed: int, rows: RowFile, position: Position, scratch: Path) -> bool:
        """Create the file that leads to a position. Return False if another writer has."""
        file, recorded = scratch / "new.parquet", msgspec.json.encode(position).decode()
        try:
            with connect(scratch) as database:
                database.execute(
                    f"COPY ({rows.select()}) TO {literal(str(file))} (FORMAT parquet, "
                    f"COMPRESSION zstd, KV_METADATA {{{METADATA_KEY}: {literal(recorded)}}})"
                )
        except duckdb.IOException as error:
            raise OSError(str(error)) from None
        return self._store.create(f"{FOLDERS[feed]}/{position.file:010}.parquet", file)

    def _unreadable(self, name: str, why: object) -> ArchiveError:
        return ArchiveError(
            f"{name} in {self.target} cannot be read ({why}): restore that file from a backup, or "
            "start a new archive"
        )
