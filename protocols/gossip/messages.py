"""Gossip's wire messages. Rumours (`MemberRecord`, `Accusation`, statements) are signed.

Piggybacking needs no fields: the core puts everything for one peer in one step
into one frame, so rumours are messages sent beside a ping or an ack.
"""

from typing import Annotated

import msgspec

from protocols.gossip.held_keys import HeldKeys
from protocols.signals import DigestField, SkillAdvert
from protocols.statements import KINDS as STATEMENTS
from protocols.trust import STATEMENT_ID_BYTES, STATEMENTS_LIMIT
from protocols.versions import Software
from protocols.wire import CountField, Message, NameField, PeerIdField

CREDENTIAL_LIMIT = 2048
RECORD_SKILLS_LIMIT, RECORD_SKILLS_BYTES = 128, 12 * 1024
"""The limits on a member record's skills: their number, and their bytes with all labels."""
LISTING_BYTES = 1024 * 1024
RELAYS_LIMIT = 3
"""The maximum number of members to which an outbound-only peer keeps two-way links."""
DIGEST_LIMIT = 8192
DRAINS_LIMIT = 256
"""The most drained peers that are remembered."""
LABELS_PER_PEER_LIMIT = 64
LABEL_LIMIT = 64

PortField = Annotated[int, msgspec.Meta(ge=0, lt=2**16)]
StatementIdField = Annotated[
    bytes, msgspec.Meta(min_length=STATEMENT_ID_BYTES, max_length=STATEMENT_ID_BYTES)
]


class MemberRecord(Message, frozen=True, array_like=True, tag="gossip.member"):
    """A peer's signed description of itself. The record with the highest incarnation wins.

    `credential` is the encoded chain that admission checks before gossip sees the record. `door` is
    the address of the peer's handshake port: ``tcp://host:port``.
    """

    peer: PeerIdField
    incarnation: CountField
    leaving: bool
    name: NameField
    door: Annotated[str, msgspec.Meta(max_length=256)]
    boot: CountField
    skills: Annotated[tuple[SkillAdvert, ...], msgspec.Meta(max_length=RECORD_SKILLS_LIMIT)]
    credential: Annotated[bytes, msgspec.Meta(max_length=CREDENTIAL_LIMIT)]
    labels: Annotated[
        tuple[Annotated[str, msgspec.Meta(max_length=LABEL_LIMIT)], ...],
        msgspec.Meta(max_length=LABELS_PER_PEER_LIMIT),
    ] = ()
    """The labels that a task may require of its peer, such as ``gpu`` or ``region:eu``."""
    data_port: PortField = 0
    """The port on which the peer receives messages, on the host of `door`.

    It is 0 if only a handshake reveals the port. A peer that announces a port speaks the mesh's
    version there, because no other version gets past a handshake.
    """
    for_good: bool = False
    """Whether the peer is leaving, and has handed over all its replicas and tasks."""
    software: Software = Software()
    listing: Annotated[bytes, msgspec.Meta(max_length=16)] = b""
    """The digest of the peer's skills, if they do not fit into `skills`; see `listings.py`."""
    relays: Annotated[tuple[PeerIdField, ...], msgspec.Meta(max_length=RELAYS_LIMIT)] = ()
    """The members that relay messages to an outbound-only peer, which nobody can dial."""
    held: HeldKeys | None = None
    """The other secret keys in the peer's folder, or None if the peer does not report them."""
    retention_ms: CountField = 0
    """For how long the peer keeps ended runs, or 0 in a stored record that lacks it."""


class NewCredential(Message, frozen=True, array_like=True, tag="gossip.credential"):
    """A replacement credential for the receiver, whose current issuer is about to be revoked."""

    credential: Annotated[bytes, msgspec.Meta(max_length=CREDENTIAL_LIMIT)]


class AskListing(Message, frozen=True, array_like=True, tag="gossip.ask-listing"):
    """Asks a member for its full list of skills, of which its record has only the digest."""

    digest: DigestField


class Listing(Message, frozen=True, array_like=True, tag="gossip.listing"):
    """The reply to `AskListing`: the sender's encoded list of skills."""

    skills: Annotated[bytes, msgspec.Meta(max_length=LISTING_BYTES)]


class Accusation(Message, frozen=True, array_like=True, tag="gossip.accusation"):
    """An accuser's signed statement that one incarnation of a member did not answer its pings."""

    suspect: PeerIdField
    incarnation: CountField
    accuser: PeerIdField


class Ping(Message, frozen=True, array_like=True, tag="gossip.ping"):
    """A direct probe. `suspected` tells the target that the sender suspects it (buddy system)."""

    nonce: CountField
    load: CountField
    suspected: bool = False


class Ack(Message, frozen=True, array_like=True, tag="gossip.ack"):
    """The reply to a direct or indirect ping. `load` is the sender's queued work in milliseconds.

    `wall_ms` is the sender's uncorrected wall clock, or 0 if it is not reported. See
    `protocols/majority_clock.py`.
    """

    nonce: CountField
    load: CountField
    wall_ms: CountField = 0
    view: CountField = 0
    """A checksum of the sender's live members, their incarnations and its statements, or 0.

    If it differs from the receiver's checksum, one of the two peers has missed a rumour.
    """


class PingRequest(Message, frozen=True, array_like=True, tag="gossip.ping-request"):
    """SWIM's ping-req: asks a helper to ping `target` and to forward the ack."""

    nonce: CountField
    target: PeerIdField


class Nack(Message, frozen=True, array_like=True, tag="gossip.nack"):
    """A helper's reply to a `PingRequest` whose target did not answer in time (Lifeguard).

    It shows the requester that the helper itself is reachable.
    """

    nonce: CountField


class MemberVersion(msgspec.Struct, frozen=True, array_like=True):
    """One member's entry in a `Digest`: the incarnation and state that the sender knows."""

    peer: PeerIdField
    incarnation: CountField
    state: Annotated[int, msgspec.Meta(ge=0, le=3)]
    """0 alive, 1 suspect, 2 dead, 3 left."""


class Digest(Message, frozen=True, array_like=True, tag="gossip.digest"):
    """A summary of what the sender knows, for push-pull.

    The receiver replies with the records that the sender lacks, and then with its own digest if
    `reply_wanted` is set.
    """

    members: Annotated[tuple[MemberVersion, ...], msgspec.Meta(max_length=DIGEST_LIMIT)]
    reply_wanted: bool
    statements: Annotated[
        tuple[StatementIdField, ...], msgspec.Meta(max_length=STATEMENTS_LIMIT)
    ] = ()
    """The ids of the statements that the sender has stored."""
    drains: CountField = 0
    """A checksum of the drained peers that the sender remembers; 0 if there are none."""


class News(Message, frozen=True, array_like=True, tag="gossip.news"):
    """The ids of member records that the sender has just learned; see `fetching.py`."""

    members: Annotated[tuple[MemberVersion, ...], msgspec.Meta(max_length=DIGEST_LIMIT)]


class AskRecords(Message, frozen=True, array_like=True, tag="gossip.ask-records"):
    """Asks for the newest records of these members."""

    members: Annotated[tuple[PeerIdField, ...], msgspec.Meta(max_length=DIGEST_LIMIT)]


class DrainedPeer(msgspec.Struct, frozen=True, array_like=True):
    """A peer that handed over all its work in the given boot. Later drains have higher numbers."""

    peer: PeerIdField
    boot: CountField
    number: CountField


class DrainedPeers(Message, frozen=True, array_like=True, tag="gossip.drained"):
    """The drained peers that the sender remembers, in answer to a digest with another checksum."""

    entries: Annotated[tuple[DrainedPeer, ...], msgspec.Meta(max_length=DRAINS_LIMIT)]


KINDS = (
    MemberRecord, Accusation, Ping, Ack, PingRequest, Nack, Digest, DrainedPeers, AskListing,
    Listing, NewCredential, News, AskRecords, *STATEMENTS,
)  # fmt: skip
