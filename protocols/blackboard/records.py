"""The blackboard's journal records. `write_behind` says which of them a restart replays."""

import msgspec

from protocols.blackboard.log.segments import SegmentPart, SignedHeader
from protocols.blackboard.log.version_vectors import Reach


class WriterKnown(msgspec.Struct, frozen=True, array_like=True, tag="board.writer"):
    """Records a writer's credential, so that peers that join later can verify its ops."""

    credential: bytes


class GenerationKept(msgspec.Struct, frozen=True, array_like=True, tag="board.generation"):
    """Records the generation in which this peer numbers its writes from now on."""

    generation: int


class GenerationInEpoch(GenerationKept, frozen=True, tag="board.generation-in-epoch"):
    """Records a generation that this peer may use only while its disk's epoch is unchanged."""

    disk_epoch: int


class RecipientsKept(msgspec.Struct, frozen=True, array_like=True, tag="board.recipients"):
    """Records the neighbours that get this peer's writes, which it asks after a restart."""

    peers: tuple[bytes, ...]


class SegmentKept(msgspec.Struct, frozen=True, array_like=True, tag="board.segment"):
    """Records newly stored ops, within their signed segment."""

    part: SegmentPart


class SpanPassed(msgspec.Struct, frozen=True, array_like=True, tag="board.passed"):
    """Records that a range of a chain is known without its ops, because they are superseded."""

    writer: bytes
    generation: int
    first: int
    last: int


class HeadSeen(msgspec.Struct, frozen=True, array_like=True, tag="board.head"):
    """Records the newest signed header of a chain, whose ops this peer need not have."""

    head: SignedHeader


class GivenUp(msgspec.Struct, frozen=True, array_like=True, tag="board.given-up"):
    """Records that held ops no longer wait for a range of signed ops that no member supplies."""

    writer: bytes
    generation: int
    first: int
    last: int


class ChainKept(msgspec.Struct, frozen=True, array_like=True, tag="board.chain"):
    """Records all that this peer knows of a chain apart from its ops. Only snapshots have it."""

    writer: bytes
    generation: int
    prefix: int
    beyond: tuple[tuple[int, int], ...]
    head: SignedHeader | None
    reach: int = 0
    by: tuple[bytes, int, int] | None = None
    given_up: tuple[tuple[int, int], ...] = ()


class ForkKept(msgspec.Struct, frozen=True, array_like=True, tag="board.fork"):
    """Records two conflicting headers, as evidence that their writer has forked."""

    one: SignedHeader
    other: SignedHeader


class FloorKept(msgspec.Struct, frozen=True, array_like=True, tag="board.floor"):
    """Records up to which sequence number this peer has collected garbage in each chain."""

    floor: tuple[Reach, ...]


class FloorRaised(msgspec.Struct, frozen=True, array_like=True, tag="board.floor-raised"):
    """Records the floor of only some chains, since a whole one would list the retired chains."""

    floor: tuple[Reach, ...]


class OpsDropped(msgspec.Struct, frozen=True, array_like=True, tag="board.dropped"):
    """Records that garbage collection or a reset has removed these ops."""

    ops: tuple[tuple[bytes, int, int, bytes], ...]
    """The writer, generation, sequence number and hash of each op."""


class FrontierHeard(msgspec.Struct, frozen=True, array_like=True, tag="board.frontier"):
    """The newest signed `Frontier` of a peer. Only journals from before mesh version 15 have it."""

    body: bytes
    signature: bytes
    wall_ms: int


class MemberMet(msgspec.Struct, frozen=True, array_like=True, tag="board.met"):
    """Records that garbage collection waits for a member, which is new or has come back."""

    peer: bytes


class MemberAbsent(msgspec.Struct, frozen=True, array_like=True, tag="board.absent"):
    """Records since when a peer that may return has been no member."""

    peer: bytes
    wall_ms: int


class ProposalSigned(msgspec.Struct, frozen=True, array_like=True, tag="board.signed"):
    """Marks that this peer has signed a proposal. It is synced, and with it all earlier records."""

    number: int


class FrontierForgotten(msgspec.Struct, frozen=True, array_like=True, tag="board.left"):
    """Records that garbage collection no longer waits for a member that has left."""

    peer: bytes


class MemberStopped(msgspec.Struct, frozen=True, array_like=True, tag="board.stopped"):
    """Records when a member shut down cleanly. The tombstones that it may lack are kept for it.

    Only a record from before mesh version 15 has a `vector`. Otherwise the proposals that the
    member has signed show what it has.
    """

    peer: bytes
    vector: tuple[Reach, ...]
    wall_ms: int


class WriteBegun(msgspec.Struct, frozen=True, array_like=True, tag="board.write-begun"):
    """Marks the start of a numbered write to the store, which will cover all earlier records."""

    number: int


class StoreHolds(msgspec.Struct, frozen=True, array_like=True, tag="board.store-holds"):
    """Replaces, in a snapshot, the records that this numbered write to the store has covered."""

    number: int


OF_STORE = frozenset(
    (SegmentKept, SpanPassed, HeadSeen, GivenUp, ChainKept, FloorKept, FloorRaised, OpsDropped)
)
"""The records that a write to the store makes redundant. The others stay in the journal."""
RECORDS: tuple[type[msgspec.Struct], ...] = (
    WriterKnown, GenerationKept, SegmentKept, SpanPassed, ChainKept, ForkKept, FloorKept,
    OpsDropped, FrontierHeard, FrontierForgotten, HeadSeen, GivenUp, MemberMet, WriteBegun,
    StoreHolds, GenerationInEpoch, MemberStopped, RecipientsKept, MemberAbsent, ProposalSigned,
    FloorRaised,
)  # fmt: skip
