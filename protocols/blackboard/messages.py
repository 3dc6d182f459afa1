"""The messages between peers' blackboards. See docs/design/blackboard.md#spreading-writes."""

from typing import Annotated

import msgspec

from protocols.blackboard.log.segments import (
    GenerationField,
    SegmentPart,
    SequenceField,
    SignedHeader,
)
from protocols.blackboard.log.version_vectors import CHAINS_LIMIT, ListName, RetiredChains, Vector
from protocols.blackboard.parameters import DELTA_PARTS_LIMIT, MEMBERS_LIMIT, OMISSIONS_LIMIT
from protocols.credentials import CHAIN_LIMIT
from protocols.wire import CountField, Message, PeerIdField, SignatureField

WRITERS_PER_MESSAGE_LIMIT = 64
LIVE_DIGEST_BYTES = 16
FANOUT, SUM_BYTES = 16, 8
"""How many groups of chains there are, and buckets in each, and the size of their checksums."""
SALT_BYTES = 16
FRONTIER_BODY_LIMIT = 1024 * 1024
SKETCH_BYTES_LIMIT = 256 * 1024
HASHES_BYTES_LIMIT = 1024 * 1024
PROPOSAL_ID_BYTES = 16
SIGNER_PREFIX_BYTES = 4
DIFFERENCES_LIMIT = 32
"""The most chains in which a member's vector may differ from a proposed one that it signs."""
SIGNATURES_PER_MESSAGE_LIMIT = 128
LISTS_PER_MESSAGE_LIMIT = 256
LIST_BYTES_LIMIT = 256 * 1024

LiveField = Annotated[bytes, msgspec.Meta(max_length=LIVE_DIGEST_BYTES)]
SaltField = Annotated[bytes, msgspec.Meta(min_length=SALT_BYTES, max_length=SALT_BYTES)]
SumsField = Annotated[
    bytes, msgspec.Meta(min_length=FANOUT * SUM_BYTES, max_length=FANOUT * SUM_BYTES)
]
GroupField = Annotated[int, msgspec.Meta(ge=0, lt=FANOUT)]
ChainsOfCredentials = Annotated[
    tuple[Annotated[bytes, msgspec.Meta(max_length=CHAIN_LIMIT)], ...],
    msgspec.Meta(max_length=WRITERS_PER_MESSAGE_LIMIT),
]
Parts = Annotated[tuple[SegmentPart, ...], msgspec.Meta(max_length=DELTA_PARTS_LIMIT)]
ProposalIdField = Annotated[bytes, msgspec.Meta(max_length=PROPOSAL_ID_BYTES)]
HashesField = Annotated[bytes, msgspec.Meta(max_length=HASHES_BYTES_LIMIT)]


class Dot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Names an op by its writer, generation and sequence number.

    A forked writer can give two ops the same dot, so only an op's hash identifies its content.
    """

    writer: PeerIdField
    generation: GenerationField
    sequence: SequenceField


class WritersShown(Message, frozen=True, array_like=True, tag="board.writers"):
    """Carries the credentials of writers, which may be the sender or other peers."""

    credentials: ChainsOfCredentials


class AskWriters(Message, frozen=True, array_like=True, tag="board.ask-writers"):
    """Asks a member for the credentials of these writers. `WritersShown` answers it."""

    writers: Annotated[tuple[PeerIdField, ...], msgspec.Meta(max_length=WRITERS_PER_MESSAGE_LIMIT)]


class Push(Message, frozen=True, array_like=True, tag="board.push"):
    """Carries new segments, which may be forwarded ones, or ops that repair found missing."""

    parts: Parts
    is_ack_wanted: bool = False
    is_reconciled: bool = False
    """Whether set reconciliation found these ops missing, whatever the version vectors say."""


class AskBatches(Message, frozen=True, array_like=True, tag="board.ask-batches"):
    """Asks a writer to flush its batch, and says whether to batch further pushes (`pushes`)."""

    is_wanted: bool


class Stored(Message, frozen=True, array_like=True, tag="board.stored"):
    """Acknowledges to a writer that the sender has stored its segment that ends at `last`."""

    generation: GenerationField
    last: SequenceField


class AskOwn(Message, frozen=True, array_like=True, tag="board.ask-own"):
    """Asks a member for the last op it has seen of the restarted sender's generation."""

    generation: GenerationField


class Own(Message, frozen=True, array_like=True, tag="board.own"):
    """Answers `AskOwn` with the highest sequence number seen in that generation of the asker."""

    generation: GenerationField
    last: CountField


class BoardDigest(Message, frozen=True, array_like=True, tag="board.digest"):
    """A summary of the sender's replica, which anti-entropy compares with the receiver's.

    `vector` is the sender's version vector, and `floor` says up to where it has collected
    tombstones (`garbage_collection`).
    """

    vector: Vector
    floor: Vector
    live: LiveField
    """A checksum of the sender's live puts that never expire: the sum of their hashes."""
    is_reply_wanted: bool = False
    wall_ms: CountField = 0
    """The sender's wall time (`shared_clock`), or 0 if it is not given."""
    ending_from: CountField = 0
    ending: LiveField = b""
    """The same checksum of the puts that expire from the span `ending_from` on (`expiries`)."""
    roles: LiveField = b""
    """A checksum of the roles of the writers in `vector` (`writers`)."""
    retired: RetiredChains = ()
    """The chains that `vector` and `floor` leave out."""


class ShortDigest(Message, frozen=True, array_like=True, tag="board.short-digest"):
    """A `BoardDigest` that has checksums in place of the version vector (`short_digests`)."""

    groups: SumsField
    live: LiveField
    ending_from: CountField
    ending: LiveField
    roles: LiveField
    wall_ms: CountField
    is_reply_wanted: bool = False
    """Whether the sender wants the receiver's own `ShortDigest`, for its clock."""
    retired: ListName = b""
    """A checksum of the sender's retired chains, which `BucketsShown` leaves out."""


class BucketSums(Message, frozen=True, array_like=True, tag="board.bucket-sums"):
    """Answers `ShortDigest` with the checksums of the buckets in each group that differs."""

    groups: Annotated[tuple[tuple[GroupField, SumsField], ...], msgspec.Meta(max_length=FANOUT)]


class BucketsShown(Message, frozen=True, array_like=True, tag="board.buckets"):
    """The sender's version vector and floor within some buckets, each named by one byte.

    As a reply, it lists only the chains in which the sender has more.
    """

    buckets: Annotated[bytes, msgspec.Meta(max_length=FANOUT**2)]
    vector: Vector
    floor: Vector
    is_reply_wanted: bool


class AskRetired(Message, frozen=True, array_like=True, tag="board.ask-retired"):
    """Asks a member for lists of retired chains that its vector has named (`retired_lists`)."""

    names: Annotated[tuple[ListName, ...], msgspec.Meta(max_length=LISTS_PER_MESSAGE_LIMIT)]


class RetiredShown(Message, frozen=True, array_like=True, tag="board.retired"):
    """Answers `AskRetired` with some of the encoded lists. The asker asks again for the rest."""

    lists: Annotated[
        tuple[Annotated[bytes, msgspec.Meta(max_length=LIST_BYTES_LIMIT)], ...],
        msgspec.Meta(max_length=LISTS_PER_MESSAGE_LIMIT),
    ]


class AskDigest(Message, frozen=True, array_like=True, tag="board.ask-digest"):
    """Asks a member for its current digest, because the sender may be behind (`freshness`)."""

    number: CountField


class DigestShown(Message, frozen=True, array_like=True, tag="board.digest-shown"):
    """Answers `AskDigest`. `is_current` says that the sender is neither catching up nor stale."""

    number: CountField
    digest: BoardDigest
    is_current: bool


class AskDelta(Message, frozen=True, array_like=True, tag="board.want"):
    """Asks a member for its ops in the listed chains that the version vector `have` lacks."""

    session: CountField
    have: Vector


class Omitted(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A range of ops that a delta leaves out, because the op `by` supersedes them up to `last`.

    If `by` is None, the ops lie below the sender's floor: they, or the ops that superseded them,
    have been collected.
    """

    first: SequenceField
    last: SequenceField
    by: Dot | None = None


class Described(msgspec.Struct, frozen=True, array_like=True):
    """A range of a chain in which a delta either contains each op or lists it as omitted."""

    writer: PeerIdField
    generation: GenerationField
    first: SequenceField
    last: SequenceField
    omitted: Annotated[tuple[Omitted, ...], msgspec.Meta(max_length=OMISSIONS_LIMIT)]

    @property
    def chain(self) -> tuple[bytes, int]:
        """The writer and the generation that this range belongs to."""
        return self.writer, self.generation


class Delta(Message, frozen=True, array_like=True, tag="board.delta"):
    """Answers `AskDelta` with one piece of the missing ops. If `is_more`, the asker asks again."""

    session: CountField
    parts: Parts
    described: Annotated[tuple[Described, ...], msgspec.Meta(max_length=CHAINS_LIMIT)]
    is_more: bool
    heads: Annotated[tuple[SignedHeader, ...], msgspec.Meta(max_length=CHAINS_LIMIT)] = ()
    """The newest headers of the requested chains, unless one of the `parts` has them."""


class ForkShown(Message, frozen=True, array_like=True, tag="board.fork"):
    """Evidence of a fork, which any peer can verify: two conflicting headers of one writer."""

    one: SignedHeader
    other: SignedHeader


class Frontier(msgspec.Struct, frozen=True, array_like=True, tag="board.frontier"):
    """A peer's statement of the ops that it has on disk, and of how far it has collected.

    Its author signs it, and a member that may need a reset counts it (`statements`).
    """

    author: PeerIdField
    number: CountField
    """Increases with each statement of the same author."""
    vector: Vector
    floor: Vector
    live: LiveField
    """The checksum of live ops, as in `BoardDigest`, at this version vector."""
    retired: RetiredChains = ()


class FrontierShown(Message, frozen=True, array_like=True, tag="board.frontier-shown"):
    """Carries an encoded `Frontier` with its author's signature."""

    body: Annotated[bytes, msgspec.Meta(max_length=FRONTIER_BODY_LIMIT)]
    signature: SignatureField


class AskStatement(Message, frozen=True, array_like=True, tag="board.ask-statement"):
    """Asks a member for its `FrontierShown`, because the sender may need a reset."""


class Proposal(msgspec.Struct, frozen=True, array_like=True, tag="board.proposal"):
    """A version vector that all members are to sign, so that they can collect garbage within it."""

    author: PeerIdField
    number: CountField
    """Higher than that of any proposal that the author knew, and at least its time in ms."""
    vector: Vector
    retired: RetiredChains = ()


class ProposalShown(Message, frozen=True, array_like=True, tag="board.proposal-shown"):
    """Carries an encoded `Proposal` with its author's signature. Any member may forward it."""

    body: Annotated[bytes, msgspec.Meta(max_length=FRONTIER_BODY_LIMIT)]
    signature: SignatureField


class Signature(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member's word that it has the ops of a proposal on disk, apart from the `differences`."""

    signer: PeerIdField
    differences: Annotated[
        tuple[tuple[PeerIdField, GenerationField, CountField], ...],
        msgspec.Meta(max_length=DIFFERENCES_LIMIT),
    ]
    """The signer's prefix of each chain in which it has less, and of its own if it has more."""
    wall_ms: CountField
    """The time on the signer's own clock."""
    signature: SignatureField


class SignaturesShown(Message, frozen=True, array_like=True, tag="board.signatures"):
    """Carries some members' signatures for the proposal with this id."""

    proposal: ProposalIdField
    signatures: Annotated[
        tuple[Signature, ...], msgspec.Meta(max_length=SIGNATURES_PER_MESSAGE_LIMIT)
    ]


class AskSignatures(Message, frozen=True, array_like=True, tag="board.ask-signatures"):
    """Names the sender's newest proposal, if any, and asks for the signatures that it lacks."""

    number: CountField
    proposal: ProposalIdField
    signers: Annotated[bytes, msgspec.Meta(max_length=MEMBERS_LIMIT * SIGNER_PREFIX_BYTES)]
    """The first bytes of each missing signer's id, concatenated."""


class AskSketch(Message, frozen=True, array_like=True, tag="board.ask-sketch"):
    """Asks a member for coded symbols of its live ops, to find how the two replicas differ."""

    session: CountField
    salt: SaltField
    first: CountField
    count: Annotated[int, msgspec.Meta(ge=1, le=8192)]


class Sketch(Message, frozen=True, array_like=True, tag="board.sketch"):
    """Answers `AskSketch` with the coded symbols from index `first` on (`reconciliation`)."""

    session: CountField
    first: CountField
    symbols: Annotated[bytes, msgspec.Meta(max_length=SKETCH_BYTES_LIMIT)]


class AskHashes(Message, frozen=True, array_like=True, tag="board.ask-hashes"):
    """Asks for a page of the hashes of all live ops, if too much differs for coded symbols."""

    session: CountField
    salt: SaltField
    after: Annotated[bytes, msgspec.Meta(max_length=8)] = b""


class Hashes(Message, frozen=True, array_like=True, tag="board.hashes"):
    """Answers `AskHashes` with sorted, salted hashes. If `is_more`, the asker asks again."""

    session: CountField
    hashes: HashesField
    is_more: bool


class AskOps(Message, frozen=True, array_like=True, tag="board.want-hashes"):
    """Asks a member to push the live ops that have these salted hashes."""

    session: CountField
    salt: SaltField
    hashes: HashesField


KINDS = (
    WritersShown, AskWriters, Push, Stored, AskOwn, Own, BoardDigest, AskDelta, Delta, ForkShown,
    FrontierShown, AskSketch, Sketch, AskHashes, Hashes, AskOps, AskDigest, DigestShown,
    AskStatement, ProposalShown, SignaturesShown, AskSignatures,
    AskBatches, ShortDigest, BucketSums, BucketsShown, AskRetired, RetiredShown,
)  # fmt: skip
