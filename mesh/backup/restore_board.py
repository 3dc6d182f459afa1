"""Signs a backup's blackboard again, because signatures of the old mesh mean nothing in the new.

Each old writer gets a substitute with the same roles, whose key is discarded afterwards. The
substitutes sort like the originals. So every key reads as before: conflicts are decided in the same
way, and what a policy hid stays hidden. One more key signs the list of the old writers.
"""

import contextlib
import os
import shutil
import tempfile
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby, islice
from operator import attrgetter
from pathlib import Path

import msgspec
from msgspec.structs import astuple, replace

from mesh.backup.reader import Backup
from mesh.backup.restore_journal import records_of
from mesh.core.routing import BOARD
from mesh.core.schemas import compile_schema
from mesh.storage.board_file import BoardFile
from mesh.storage.keys import SEED_BYTES
from protocols.blackboard.log.ops import (
    OP_BYTES_LIMIT,
    CausedOp,
    Op,
    OrderedOp,
    decode_ops,
)
from protocols.blackboard.log.segments import (
    NO_HEADER,
    SEGMENT_BYTES_LIMIT,
    Segment,
    header_hash,
    is_signed,
    read_part,
    write_segment,
)
from protocols.blackboard.log.version_vectors import Chain, encode_vector, prefixes_of
from protocols.blackboard.records import FloorKept, SegmentKept, StoreHolds, WriterKnown
from protocols.blackboard.store import Store
from protocols.blackboard.values import former_writers
from protocols.blackboard.values.policies import Policies
from protocols.blackboard.values.receipts import is_receipt
from protocols.blackboard.values.replica import Replica, Rights
from protocols.blackboard.values.resets import is_reset
from protocols.blackboard.write_behind import summary_row
from protocols.credentials import ROLE_PEER, CredentialRefused, decode_chain
from protocols.errors import Malformed
from protocols.identity import Ed25519Keyring, Keyring, peer_of_text
from protocols.machine import SECOND_NS
from protocols.quorum import tolerated
from protocols.succession import verify_founded
from protocols.wire import encode

SEGMENT_OPS = SEGMENT_BYTES_LIMIT // OP_BYTES_LIMIT
MEMORY_BYTES = 32 * 1024 * 1024
"""Changed rows go to a file when they take this much."""
Admit = Callable[[bytes, bytes, tuple[str, ...]], bytes]
"""Returns a credential of the new mesh for a peer, its transport key and its roles."""


class _PeerBoard(msgspec.Struct):
    """Up to where one peer has collected garbage, and the ops that it still holds."""

    floor: dict[Chain, int] = {}
    held: set[tuple[bytes, int, int]] = set()

    def has_collected(self, op: Op) -> bool:
        """Return whether the peer has seen an op, and has dropped it since."""
        return op.sequence <= self.floor.get(op.chain, 0) and op.dot not in self.held


class OldBoard:
    """The live values in the snapshots of one or several peers' blackboards.

    A peer that was away for long may hold values whose tombstones the others have discarded. Those
    stay deleted on the word of a trusted peer, or of as many members as would reset that peer.

    Attributes:
        rejected: How many records were left out, because a peer would have refused them too.
    """

    def __init__(self, backup: Backup, entropy: Callable[[int], bytes] = os.urandom) -> None:
        """Merge the snapshots. Any member may have supplied records, so they are verified."""
        manifest, self._entropy = backup.manifest, entropy
        self._mesh = mesh = peer_of_text(manifest.mesh)
        self._verifier = Ed25519Keyring(entropy(SEED_BYTES), mesh)
        self._credentials: dict[bytes, dict[tuple[str, ...], None]] = {}
        """The roles in each credential of each writer."""
        self.rejected = 0
        # Credentials come first, because roles decide which ops supersede others.
        for record in records_of(backup, BOARD):
            if isinstance(record, WriterKnown):
                try:
                    self._learn(record.credential)
                except (Malformed, CredentialRefused):
                    self.rejected += 1
        self._replica = replica = Replica(Rights(self._roles_of))
        self._scratch: BoardFile | None = None
        boards = {
            peer: self._merge(backup.records(BOARD, peer), replica) for peer in manifest.peers
        }

        def is_deleted(op: Op) -> bool:
            witnesses = {peer for peer, board in boards.items() if board.has_collected(op)}
            is_quorum = len(witnesses) > tolerated(len(boards) + len(manifest.absent))
            return is_quorum or not witnesses.issubset(manifest.untrusted)

        def is_late(op: Op) -> bool:
            """The tombstone that hides a late put is not restored, so the put must not be."""
            return isinstance(op, OrderedOp) and op in replica.late_beside(op, 0)

        # This makes the replica apply the policies' roles, so that a masked op overtakes nothing.
        Policies(replica, compile_schema, lambda: ())
        read = (op for op, _ in replica.live() if not op.is_tombstone or is_reset(op))
        outlines = (_outline(op) for op in read if not (is_deleted(op) or is_late(op)))
        self._ops = sorted(outlines, key=attrgetter("dot"))
        """The ops that are restored, without their values."""
        writers = sorted({op.writer for op in self._ops})
        seeds = [entropy(SEED_BYTES) for _ in writers]
        seeds.sort(key=lambda seed: Ed25519Keyring(seed, mesh).peer)
        self._seeds = dict(zip(writers, seeds, strict=True))
        """The key of each writer's substitute."""
        collected = (writer for board in boards.values() for writer, _ in board.floor)
        self._former = sorted({*self._credentials, *writers, *collected})

    def _merge(self, records: Iterable[msgspec.Struct], replica: Replica) -> _PeerBoard:
        board = _PeerBoard()
        for record in records:
            if isinstance(record, FloorKept):
                board.floor = prefixes_of(record.floor)
            elif isinstance(record, SegmentKept):
                try:
                    board.held.update(self._apply(read_part(record.part), replica))
                except Malformed:
                    self.rejected += 1
        return board

    def _learn(self, encoded: bytes) -> None:
        _, issuer, writer = decode_chain(encoded)
        issued_ns = max(issuer.not_before_s, writer.not_before_s) * SECOND_NS
        verify_founded(encoded, self._mesh, issued_ns, self._verifier)
        self._credentials.setdefault(writer.subject, {})[writer.roles] = None

    def _apply(self, segment: Segment, replica: Replica) -> list[tuple[bytes, int, int]]:
        if not is_signed(self._verifier, segment.header, segment.signed):
            raise Malformed("a segment with a wrong signature")
        ops = decode_ops(segment, [segment.header.first + at for at in segment.ops])
        for op, encoded in ops:
            replica.apply(op, encoded)
        replica.take_changed()
        if replica.rows.recent.size > MEMORY_BYTES:
            self._scratch = self._scratch or self._temporary_file()
            self._scratch.take(replica.rows)
        return [op.dot for op, _ in ops]

    def _temporary_file(self) -> BoardFile:
        """Return a store that is deleted with this object, or when the process exits."""
        folder, opened = tempfile.mkdtemp(prefix="mesh-restore-"), contextlib.ExitStack()
        opened.callback(shutil.rmtree, folder, ignore_errors=True)
        weakref.finalize(self, opened.close)
        file = BoardFile(Path(folder) / "board.db", self._mesh, self._mesh)
        return opened.enter_context(contextlib.closing(file))

    def _roles_of(self, writer: bytes) -> tuple[str, ...]:
        return tuple(role for roles in self._credentials.get(writer, ()) for role in roles)

    def count_keys(self) -> int:
        """Return how many keys have a value."""
        keys = {op.key for op in self._ops if not (is_receipt(op) or is_reset(op))}
        return len(keys - {former_writers.KEY})

    def vector(self) -> bytes:
        """Return the encoded version vector that the new blackboard starts with."""
        new = {old: Ed25519Keyring(seed, self._mesh).peer for old, seed in self._seeds.items()}
        return encode_vector(Counter((new[op.writer], op.generation) for op in self._ops))

    def records_for(self, admit: Admit, mesh: bytes) -> Iterator[msgspec.Struct]:
        """Yield the journal records that give a peer of a new mesh this blackboard."""
        lister = Ed25519Keyring(self._entropy(SEED_BYTES), mesh)
        yield WriterKnown(admit(lister.peer, self._entropy(len(lister.peer)), (ROLE_PEER,)))
        yield from _signed(lister, 1, map(former_writers.listing, self._former))
        substitutes = {old: Ed25519Keyring(seed, mesh) for old, seed in self._seeds.items()}
        for writer, keyring in substitutes.items():
            unused_curve = self._entropy(len(keyring.peer))
            for roles in self._credentials.get(writer) or [(ROLE_PEER,)]:
                yield WriterKnown(admit(keyring.peer, unused_curve, roles))
        for (writer, generation), ops in groupby(self._ops, attrgetter("chain")):
            whole = (
                op
                for each in dict.fromkeys(ops)
                for op, _ in self._replica.beside(each)
                if _outline(op) == each
            )
            yield from _signed(substitutes[writer], generation, whole)


def into_store(records: Iterable[msgspec.Struct], file: BoardFile) -> list[msgspec.Struct]:
    """Write the segments of `OldBoard.records_for` to a store. Return the journal's records."""
    # These ops supersede nothing, so the roles of their writers do not matter yet.
    store, journal = Store(Replica()), list[msgspec.Struct]()
    rows = store.replica.rows
    for record in records:
        if not isinstance(record, SegmentKept):
            journal.append(record)
            continue
        store.restore(record, b"")
        store.replica.take_changed()
        if rows.recent.size > MEMORY_BYTES:
            file.take(rows)
    written = StoreHolds(1)
    rows.put(*summary_row(written.number, store.summary({})))
    file.take(rows)
    return [*journal, written]


def _outline(op: Op) -> Op:
    return replace(op, value=b"", embedding=b"")


def _for_new_mesh(op: Op) -> Op:
    """Drop an op's turn, because a restored reaction may count from lower."""
    if isinstance(op, OrderedOp):  # A write-back's edit has no dot in the new mesh either.
        return OrderedOp(*astuple(op)[: len(CausedOp.__struct_fields__)])
    return op


def _signed(keyring: Keyring, generation: int, ops: Iterable[Op]) -> Iterator[SegmentKept]:
    encoded = (
        encode(replace(_for_new_mesh(op), writer=keyring.peer, sequence=number, context=()))
        for number, op in enumerate(ops, 1)
    )
    previous, first = NO_HEADER, 1
    while batch := list(islice(encoded, SEGMENT_OPS)):
        segment = write_segment(keyring, generation, first, previous, batch)
        previous, first = header_hash(segment.signed), first + len(batch)
        yield SegmentKept(segment.part())
