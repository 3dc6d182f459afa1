"""What a peer asks of its gossip."""

import msgspec

from protocols.gossip.held_keys import HeldKeys
from protocols.signals import SkillAdvert
from protocols.versions import Software
from protocols.wire import Signed


class Contact(msgspec.Struct, frozen=True):
    """Where a peer may be met for the first time."""

    peer: bytes
    door: str
    curve: bytes
    """The CURVE public key of its door, 32 bytes."""
    data_port: int = 0
    """Where it takes messages, on the same host; 0 where that is not known."""


class Join(msgspec.Struct, frozen=True):
    """Announce oneself, and meet these peers first."""

    contacts: tuple[Contact, ...]


class Advertise(msgspec.Struct, frozen=True):
    """Change what this peer says of itself; raises its incarnation when anything changed."""

    name: str
    door: str
    skills: tuple[SkillAdvert, ...]
    labels: tuple[str, ...] = ()
    data_port: int = 0
    software: Software = Software()
    relays: tuple[bytes, ...] = ()


class SetLoad(msgspec.Struct, frozen=True):
    """Queued work of this peer, in milliseconds; travels on pings and acks only."""

    load: int


class Leave(msgspec.Struct, frozen=True):
    """Say goodbye: a leaving peer is never accused.

    Attributes:
        for_good: The peer has handed over its replicas and tasks, so nobody needs to wait for it.
    """

    for_good: bool = False


class LinkLost(msgspec.Struct, frozen=True):
    """The link to a peer broke. `refused`: a redial met a closed port, so its process is gone."""

    peer: bytes
    refused: bool


class DataMoved(msgspec.Struct, frozen=True):
    """Data for or from a peer has made progress on a full line, where its acks may be late."""

    peer: bytes


class Proclaim(msgspec.Struct, frozen=True):
    """Keep and spread what an authority stated; see `protocols/statements.py`."""

    envelope: Signed


class ConfirmRevocation(msgspec.Struct, frozen=True):
    """Ask a few members whether they have stored a revocation; see `Gossip.confirmed_by`."""

    envelope: Signed


class ShowCredential(msgspec.Struct, frozen=True):
    """From now on this peer shows a newer credential; it was verified."""

    credential: bytes


class ShowKeys(msgspec.Struct, frozen=True):
    """From now on this peer's record names these keys, if the mesh version allows it."""

    held: HeldKeys


class OfferCredential(msgspec.Struct, frozen=True):
    """Send a member a credential that this peer has signed for it."""

    peer: bytes
    credential: bytes


class CompareViews(msgspec.Struct, frozen=True):
    """Ping the members of `Gossip.with_other_view`. Where views differ, push-pull follows."""
