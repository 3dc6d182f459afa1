"""Folders as a release with shards left them, made from records that a test chooses."""

import contextlib
import sqlite3

import msgspec

from mesh.core.records import StepRecord, encode_entries
from mesh.migration.old_records import DATA, EntriesRecord, Entry, GroupRecord, Members
from mesh.storage.authority import create_mesh, enrol
from mesh.storage.journal import Journal
from mesh.storage.keys import load_key
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.writer import StoreWriter
from protocols.identity import peer_of_text
from protocols.partitions.storage.layout import read_replicas
from protocols.partitions.storage.store import LAST_KEY
from protocols.tasks.messages import CALL, NIL, OPEN
from protocols.tasks.records import (
    Accepted,
    End,
    Envelope,
    SnapshotsRecorded,
    StepSnapshot,
    TaskSnapshot,
)
from protocols.wire import encode

ENVELOPE = Envelope("work", "1", "", b"", 0, 0, 0, 0, 0, "", "", 0, "default", "")
INPUT = msgspec.Raw(encode({"n": 1}))


def task(name, state=None, *, parent="", steps=(), askers=(), accepted=1, **more):
    """A task that has ended in `state`, or has not. One with steps is a workflow."""
    envelope = msgspec.structs.replace(ENVELOPE, parent=parent, is_workflow=bool(steps))
    end = None if state is None else ended(name, state)
    return TaskSnapshot(
        envelope, Accepted(name, INPUT, "", 0), accepted, b"", 0, 0, 0, (),
        accepted + 1 if end else 0, end, steps=tuple(steps), askers=tuple(askers), **more,
    )  # fmt: skip


def ended(name, state="done"):
    return End(name, state, 0, "", NIL, "", "", False, -1, 0)


def call(place, child, state=OPEN):
    return StepSnapshot(place, CALL, "work", state, child=child)


def entry(term, *tasks):
    """The log entry with which a leader stored these tasks."""
    return Entry(term, DATA, encode([SnapshotsRecorded(tasks)]))


def replica(shard, voters, *entries, founded=1):
    """The custody records of a replica with these entries."""
    group = GroupRecord(shard, founded, 0, False, Members(tuple(voters)))
    return [group, EntriesRecord(shard, 0, entries)]


def mark_as_old(journal):
    with contextlib.closing(sqlite3.connect(journal)) as connection, connection:
        connection.execute("UPDATE meta SET value = 1 WHERE key = 'version'")


class OldMesh:
    """A mesh folder whose peers have journals of version 1, and no stores."""

    def __init__(self, path, count):
        self.folder = create_mesh(path, "old")
        self.folder.founding.unlink()
        self.mesh = load_key(self.folder.root_public, "root-public")
        self.names = [f"peer-{number + 1}" for number in range(count)]
        for name in self.names:
            enrol(self.folder, name)
        self.ids = [peer_of_text(entry.id) for entry in self.folder.peers()]
        self.places = [self.folder.peer_folder(name) for name in self.names]
        for index in range(count):
            self.write(index)

    def write(self, index, **by_machine):
        """Appends one step with these records to a peer's journal."""
        entries = [(name, record) for name, records in by_machine.items() for record in records]
        with self.journal(index, is_old=True) as journal:
            journal.append([StepRecord(1, encode_entries(entries), True)] if entries else [])
        mark_as_old(self.places[index].journal)

    def journal(self, index, is_old=False):
        path = self.places[index].journal
        return contextlib.closing(Journal(path, self.mesh, self.ids[index], is_old=is_old))

    def rows(self, index):
        """The rows of a peer's replicas, by partition."""
        path = self.places[index].store
        with (
            contextlib.closing(StoreWriter(path, self.mesh, self.ids[index])),
            contextlib.closing(StoreReader(path)) as store,
        ):
            return {
                each.partition: {
                    row.key: row.value
                    for row in store.scan(each.rows_space, b"", LAST_KEY, 10**6, 10**9)
                }
                for each in read_replicas(store)
            }
