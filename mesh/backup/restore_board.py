"""Signs a backup's blackboard again, because signatures of the old mesh mean nothing in the new.

Each old writer gets a substitute with the same roles, whose key is discarded afterwards. The
substitutes sort like the originals. So every key reads as before: conflicts are decided in the same
way, and what a policy hid stays hidden.
"""

import os
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from mesh.storage.authority import sign_peer
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import SEED_BYTES
from protocols.blackboard.ops import OP_BYTES_LIMIT, Op, decode_op
from protocols.blackboard.records import SegmentKept, WriterKnown
from protocols.blackboard.replica import Replica, Rights
from protocols.blackboard.segments import NO_HEADER, SEGMENT_BYTES_LIMIT, header_hash, write_segment
from protocols.credentials import Credential, decode_chain
from protocols.identity import Ed25519Keyring, Keyring
from protocols.wire import encode

SEGMENT_OPS = SEGMENT_BYTES_LIMIT // OP_BYTES_LIMIT


class OldBoard:
    """The live values in the snapshots of one or several peers' blackboards."""

    def __init__(self, records: list[msgspec.Struct]) -> None:
        self._credentials: dict[bytes, dict[tuple[str, ...], Credential]] = {}
        for record in records:
            if isinstance(record, WriterKnown):
                credential = decode_chain(record.credential)[2]
                self._credentials.setdefault(credential.subject, {})[credential.roles] = credential
        replica = Replica(Rights(self._roles_of))
        for record in records:
            for encoded in record.part.ops if isinstance(record, SegmentKept) else ():
                replica.apply(decode_op(encoded), bytes(encoded))
        puts = [op for op, _ in replica.live() if not op.is_tombstone]
        self._ops = sorted(puts, key=attrgetter("dot"))

    def _roles_of(self, writer: bytes) -> tuple[str, ...]:
        return tuple(role for roles in self._credentials.get(writer, ()) for role in roles)

    def count_keys(self) -> int:
        """Return how many keys have a value."""
        return len({op.key for op in self._ops})

    def records_for(self, folder: MeshFolder, mesh: bytes) -> Iterator[msgspec.Struct]:
        """Yield the journal records that give a peer of a new mesh this blackboard."""
        writers = sorted({op.writer for op in self._ops})
        keyrings = [Ed25519Keyring(os.urandom(SEED_BYTES), mesh) for _ in writers]
        substitutes = dict(zip(writers, sorted(keyrings, key=attrgetter("peer")), strict=True))
        for writer, keyring in substitutes.items():
            for roles, old in self._credentials.get(writer, {}).items():
                yield WriterKnown(
                    sign_peer(folder, keyring.peer, os.urandom(len(old.curve)), roles)
                )
        for (writer, generation), ops in groupby(self._ops, attrgetter("chain")):
            yield from _signed(substitutes[writer], generation, ops)


def _signed(keyring: Keyring, generation: int, ops: Iterable[Op]) -> Iterator[SegmentKept]:
    encoded = [
        encode(replace(op, writer=keyring.peer, sequence=number, context=()))
        for number, op in enumerate(ops, 1)
    ]
    previous = NO_HEADER
    for at in range(0, len(encoded), SEGMENT_OPS):
        batch = encoded[at : at + SEGMENT_OPS]
        segment = write_segment(keyring, generation, at + 1, previous, batch)
        previous = header_hash(segment.signed)
        yield SegmentKept(segment.part())
