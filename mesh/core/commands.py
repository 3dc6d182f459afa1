"""The commands with which the runtime tells the core about this peer and its links."""

from typing import Literal

import msgspec

from protocols.gossip.commands import Contact
from protocols.versions import Software
from protocols.wire import Signed

TwoWayState = Literal["open", "needless", "closed"]


class Announce(msgspec.Struct, frozen=True):
    """This peer has started, with this name, handshake address (`door`) and port for messages."""

    name: str
    door: str
    data_port: int = 0


class JoinTogether(msgspec.Struct, frozen=True):
    """Join through these contacts, with the unverified records of peers that are starting too."""

    contacts: tuple[Contact, ...]
    records: tuple[Signed, ...]


class ShowSoftware(msgspec.Struct, frozen=True):
    """This peer's agents have changed, or it has stored a higher mesh version."""

    software: Software


class LinkOpened(msgspec.Struct, frozen=True):
    """A new outgoing link to a peer is up."""

    peer: bytes
    epoch: int


class LinkClosed(msgspec.Struct, frozen=True):
    """An outgoing link broke. `refused` means that a redial was refused, so nobody listens."""

    peer: bytes
    refused: bool


class LinkUnanswered(msgspec.Struct, frozen=True):
    """An attempt to open a link to a peer got no answer."""

    peer: bytes


class TwoWayChanged(msgspec.Struct, frozen=True):
    """A two-way link that this peer has asked for has opened, or has ended.

    It is ``needless`` if the other peer can dial this one, and ``closed`` for any other reason.
    """

    peer: bytes
    state: TwoWayState


class MeasurePaths(msgspec.Struct, frozen=True):
    """Probe the path to every live member; `PeerCore.paths` shows the answers."""
