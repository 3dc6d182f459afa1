"""Gossip's journal records: reserved incarnations, known members, statements and drains."""

import msgspec

from protocols.gossip.messages import DrainedPeer
from protocols.wire import PeerIdField, Signed


class IncarnationsReserved(
    msgspec.Struct, frozen=True, array_like=True, tag="gossip.incarnations-reserved"
):
    """This peer may have announced incarnations up to `last`, so it restarts above that."""

    last: int


class AcquaintanceMade(msgspec.Struct, frozen=True, array_like=True, tag="gossip.acquaintance"):
    """A member's signed record, stored so that this peer remembers it after a restart.

    If the member has stopped, this is its leaving record.
    """

    envelope: Signed


class AcquaintanceLost(
    msgspec.Struct, frozen=True, array_like=True, tag="gossip.acquaintance-lost"
):
    """Deletes the stored record of a member that was drained or forgotten."""

    peer: PeerIdField


class StatementKept(msgspec.Struct, frozen=True, array_like=True, tag="gossip.statement-kept"):
    """An authority's signed statement that this peer has stored (`protocols/statements.py`)."""

    envelope: Signed


class DrainsKept(msgspec.Struct, frozen=True, array_like=True, tag="gossip.drains-kept"):
    """Entries for the table of drained peers (`drains.py`)."""

    entries: tuple[DrainedPeer, ...]


Record = IncarnationsReserved | AcquaintanceMade | AcquaintanceLost | StatementKept | DrainsKept
RECORDS = (IncarnationsReserved, AcquaintanceMade, AcquaintanceLost, StatementKept, DrainsKept)
