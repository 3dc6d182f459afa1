"""What gossip says on the wire. Rumours (`MemberRecord`, `Accusation`, statements) travel signed.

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
"""How many skills a member record lists itself, and how much of it they and all labels may take."""
LISTING_BYTES = 1024 * 1024
LISTINGS = "gossip.listing"
RELAYS = "gossip.member:relays"
HELD_KEYS = "gossip.member:held"
OFFERS = "gossip.credential"
RELAYS_LIMIT = 3
"""The members to which an outbound-only peer keeps two-way links."""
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
    """What a peer says of itself, signed by itself. The highest incarnation wins.

    `credential` is the encoded chain that admission checks before gossip sees
    the record. `door` is where it can be met: ``tcp://host:port``.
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
    """What work may ask for: ``gpu``, ``region:eu``."""
    data_port: PortField = 0
    """Where it takes messages, on the host of its door; 0 where only the door says it.

    Who names it speaks the mesh's version there, for no other gets past a handshake.
    """
    for_good: bool = False
    """It is leaving, and has handed over all its replicas and tasks."""
    software: Software = Software()
    listing: Annotated[bytes, msgspec.Meta(max_length=16)] = b""
    """The digest of its skills, if they do not fit into `skills`; see `listings.py`."""
    relays: Annotated[tuple[PeerIdField, ...], msgspec.Meta(max_length=RELAYS_LIMIT)] = ()
    """The members through which it is reached, if it is outbound-only: they cannot dial it."""
    held: HeldKeys | None = None
    """The other secret keys in its folder; None where it does not say."""


class NewCredential(Message, frozen=True, array_like=True, tag=OFFERS):
    """An issuer's credential for the receiver, in place of one whose issuer is to be revoked."""

    credential: Annotated[bytes, msgspec.Meta(max_length=CREDENTIAL_LIMIT)]


class AskListing(Message, frozen=True, array_like=True, tag="gossip.ask-listing"):
    """Asks a member for the skills whose digest its record shows."""

    digest: DigestField


class Listing(Message, frozen=True, array_like=True, tag=LISTINGS):
    """A member's encoded adverts."""

    skills: Annotated[bytes, msgspec.Meta(max_length=LISTING_BYTES)]


class Accusation(Message, frozen=True, array_like=True, tag="gossip.accusation"):
    """One observer's signed statement that a suspect did not answer it."""

    suspect: PeerIdField
    incarnation: CountField
    accuser: PeerIdField


class Ping(Message, frozen=True, array_like=True, tag="gossip.ping"):
    """A direct probe. `suspected` tells the target that the sender suspects it (buddy system)."""

    nonce: CountField
    load: CountField
    suspected: bool = False


class Ack(Message, frozen=True, array_like=True, tag="gossip.ack"):
    """The answer to a ping, or to an indirect one. `load` is queued work in milliseconds.

    `wall_ms` is the sender's wall clock, uncorrected, or 0 where it does not say. See
    `protocols/majority_clock.py`.
    """

    nonce: CountField
    load: CountField
    wall_ms: CountField = 0
    view: CountField = 0
    """A sum over whom the sender sees, and in which incarnation; 0 where it does not say.

    Where it is not the receiver's own, one of the two has missed a rumour.
    """


class PingRequest(Message, frozen=True, array_like=True, tag="gossip.ping-request"):
    """Asks a helper to probe `target` and to pass on its ack."""

    nonce: CountField
    target: PeerIdField


class Nack(Message, frozen=True, array_like=True, tag="gossip.nack"):
    """A helper's word that it is alive but the target did not answer it (Lifeguard)."""

    nonce: CountField


class MemberVersion(msgspec.Struct, frozen=True, array_like=True):
    """One line of a digest."""

    peer: PeerIdField
    incarnation: CountField
    state: Annotated[int, msgspec.Meta(ge=0, le=3)]
    """0 alive, 1 suspect, 2 dead, 3 left."""


class Digest(Message, frozen=True, array_like=True, tag="gossip.digest"):
    """Push-pull: what I have. The answer is the records the other lacks, then its own digest."""

    members: Annotated[tuple[MemberVersion, ...], msgspec.Meta(max_length=DIGEST_LIMIT)]
    reply_wanted: bool
    statements: Annotated[
        tuple[StatementIdField, ...], msgspec.Meta(max_length=STATEMENTS_LIMIT)
    ] = ()
    """The ids of the statements that I keep."""
    drains: CountField = 0
    """A checksum of the drained peers that I remember; 0 if there are none."""


class DrainedPeer(msgspec.Struct, frozen=True, array_like=True):
    """A peer that handed everything over in this boot. Later drains have higher numbers."""

    peer: PeerIdField
    boot: CountField
    number: CountField


class DrainedPeers(Message, frozen=True, array_like=True, tag="gossip.drained"):
    """The drained peers that the sender remembers, in answer to a digest with another checksum."""

    entries: Annotated[tuple[DrainedPeer, ...], msgspec.Meta(max_length=DRAINS_LIMIT)]


KINDS = (
    MemberRecord, Accusation, Ping, Ack, PingRequest, Nack, Digest, DrainedPeers, AskListing,
    Listing, NewCredential, *STATEMENTS,
)  # fmt: skip
