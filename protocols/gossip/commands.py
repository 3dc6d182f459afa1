"""The commands that a peer submits to its gossip state machine."""

import msgspec

from protocols.gossip.held_keys import HeldKeys
from protocols.gossip.messages import MemberRecord
from protocols.signals import SkillAdvert
from protocols.versions import Software
from protocols.wire import Signed, Verified


class Contact(msgspec.Struct, frozen=True):
    """The address and key with which this peer first connects to another peer."""

    peer: bytes
    door: str
    curve: bytes
    """The CURVE public key of the peer's handshake port, 32 bytes."""
    data_port: int = 0
    """The port on which the peer receives messages, on the same host; 0 if it is unknown."""


class Join(msgspec.Struct, frozen=True):
    """Join the mesh by sending this peer's record to these contacts.

    Attributes:
        met: The records of peers that start with this one, and get each other's in the same way.
    """

    contacts: tuple[Contact, ...]
    met: tuple[Verified[MemberRecord], ...] = ()


class Advertise(msgspec.Struct, frozen=True):
    """Update this peer's member record. Any change raises its incarnation."""

    name: str
    door: str
    skills: tuple[SkillAdvert, ...]
    labels: tuple[str, ...] = ()
    data_port: int = 0
    software: Software = Software()
    relays: tuple[bytes, ...] = ()
    retention_ms: int = 0


class SetLoad(msgspec.Struct, frozen=True):
    """Set the load that this peer reports in pings and acks: its queued work in milliseconds."""

    load: int


class Leave(msgspec.Struct, frozen=True):
    """Announce that this peer is leaving the mesh, so that no member accuses it.

    Attributes:
        for_good: The peer has handed over its replicas and tasks, so nobody needs to wait for it.
    """

    for_good: bool = False


class LinkLost(msgspec.Struct, frozen=True):
    """Reports that the connection to a peer broke.

    `refused` means that reconnecting met a closed port, so the peer's process is gone.
    """

    peer: bytes
    refused: bool


class DataMoved(msgspec.Struct, frozen=True):
    """Reports that data moved on a saturated link to a peer, which shows that the peer is alive.

    The peer's acks may be late on such a link.
    """

    peer: bytes


class Proclaim(msgspec.Struct, frozen=True):
    """Store and gossip an authority's signed statement; see `protocols/statements.py`."""

    envelope: Signed


class ConfirmRevocation(msgspec.Struct, frozen=True):
    """Ask a few members whether they have stored a revocation; see `Gossip.confirmed_by`."""

    envelope: Signed


class ShowCredential(msgspec.Struct, frozen=True):
    """Put a newer credential, which the caller has verified, into this peer's member record."""

    credential: bytes


class ShowKeys(msgspec.Struct, frozen=True):
    """List these held keys in this peer's member record."""

    held: HeldKeys


class OfferCredential(msgspec.Struct, frozen=True):
    """Send a member a credential that this peer has signed for it."""

    peer: bytes
    credential: bytes


class CompareViews(msgspec.Struct, frozen=True):
    """Ping the members that `Gossip.with_other_view` returns, to compare view checksums again.

    An ack whose checksum still differs starts a push-pull.
    """
