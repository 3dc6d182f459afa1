"""Reads what the migration needs from a journal of version 1, and rewrites it as version 2."""

import base64
import contextlib
from collections.abc import Iterator
from pathlib import Path

import msgspec

from mesh.core.records import MachineRecord, Unreadable, decode_entries
from mesh.core.routing import GOSSIP, LOG, TASKS
from mesh.migration.old_records import CUSTODY, DECODE_ERRORS
from mesh.storage.folder import PeerFolder
from mesh.storage.journal import Journal
from mesh.storage.set_aside import kept_aside
from protocols.tasks.records import SpecRecorded
from protocols.wire import encode, tag_of

FOLLOWING = "custody cannot take back"
"""How the reason starts for which the rest of a journal's custody records were set aside."""


class PeerState(msgspec.Struct, frozen=True):
    """The encoded records of one peer that the migration reads, by machine.

    Attributes:
        set_aside: For each start at which custody records were set aside, these records.
    """

    id: bytes
    name: str
    tasks: list[bytes] = []
    custody: list[bytes] = []
    gossip: list[bytes] = []
    log: list[bytes] = []
    set_aside: list[list[bytes]] = []


class _Tagged(msgspec.Struct, array_like=True):
    tag: str


_tag_decoder = msgspec.msgpack.Decoder(_Tagged)


def read_state(place: PeerFolder, mesh: bytes, peer: bytes) -> PeerState:
    """Read the journal and the set-aside records of a stopped peer, or of the copy of one.

    Raises:
        ConfigurationError: The journal belongs to another peer.
        StorageCorrupt: It is damaged.
        StorageFailed: The disk refused.
    """
    state = PeerState(peer, place.path.name, set_aside=_read_set_aside(place.set_aside))
    lists = {TASKS: state.tasks, CUSTODY: state.custody, GOSSIP: state.gossip, LOG: state.log}
    with contextlib.closing(Journal(place.journal, mesh, peer, is_old=True)) as journal:
        for data in journal.read():
            for entry in _entries(data):
                if entry.machine in lists and (entry.machine != TASKS or _is_migrated(entry)):
                    lists[entry.machine].append(bytes(entry.record))
    return state


def rewrite(place: PeerFolder, mesh: bytes, peer: bytes) -> None:
    """Remove the tasks and shards from a journal and make it version 2, in one transaction.

    Raises:
        StorageCorrupt: The journal is damaged.
        StorageFailed: The disk refused.
    """
    with contextlib.closing(Journal(place.journal, mesh, peer, is_old=True)) as journal:
        journal.checkpoint(list(_remaining(journal)))


def migrated_set_aside(folder: Path) -> list[Path]:
    """Return the files of set-aside records that hold nothing but what the migration has read."""
    return [path for path, kept in kept_aside(folder).items() if kept.machines == (CUSTODY,)]


def _remaining(journal: Journal) -> Iterator[bytes]:
    for data in journal.read():
        entries = _entries(data)
        kept = [entry for entry in entries if not _is_migrated(entry)]
        if len(kept) == len(entries):
            yield data  # One that does not decode stays too, for its peer to set aside.
        elif kept:
            yield encode(kept)


def _entries(data: bytes) -> tuple[MachineRecord, ...]:
    try:
        return decode_entries(data)
    except Unreadable:
        return ()


def _is_migrated(entry: MachineRecord) -> bool:
    """Return whether a record leaves the journal. The specs of skills stay with their peer."""
    if entry.machine != TASKS:
        return entry.machine == CUSTODY
    try:
        return _tag_decoder.decode(entry.record).tag != tag_of(SpecRecorded)
    except DECODE_ERRORS:
        return True


def _read_set_aside(folder: Path) -> list[list[bytes]]:
    """Return the custody records that were set aside.

    A start first set aside each record that did not decode, and then, in one file, everything from
    the first record on that made no sense without them.
    """
    starts: list[list[bytes]] = [[]]
    files = kept_aside(folder).values()
    for kept in sorted(files, key=lambda each: (each.at, each.why.startswith(FOLLOWING))):
        try:
            entries = _entries(base64.b64decode(kept.record))
        except ValueError:
            continue
        starts[-1] += [bytes(entry.record) for entry in entries if entry.machine == CUSTODY]
        if kept.why.startswith(FOLLOWING):
            starts.append([])
    return [records for records in starts if records]
