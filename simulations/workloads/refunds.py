"""A small application that depends on the electors, and what its clients and handlers see.

A refund notes itself on the blackboard, has the electors vote, and is paid by an exclusive task.
Every fourth one is a dead letter until the bank has opened, which it does after the last fault.
"""

from typing import Annotated

import msgspec

NOTES = "refunds/"
Count = Annotated[int, msgspec.Meta(ge=1)]


class RefundLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many refunds are requested. Every peer that joins later is made an elector."""

    count: Count = 12
    pay_ms: Count = 500
    """How long a payment holds its exclusive key."""
    electors: tuple[Count, ...] = ()
    """The seed chooses one of these numbers of first electors, counted from the second peer."""


class Acknowledged(msgspec.Struct, frozen=True):
    """A client's refund was accepted."""

    index: int
    task: str


class PaymentBegun(msgspec.Struct, frozen=True):
    """An attempt at a payment has begun."""

    index: int
    token: int


class Voted(msgspec.Struct, frozen=True):
    """A client has waited so long for a vote. It had no `electors` if it was refused."""

    electors: int
    warning: str
    waited_ns: int


class BackupTaken(msgspec.Struct, frozen=True):
    """A backup was taken of a mesh with so many electors."""

    electors: int


class MeshRestored(msgspec.Struct, frozen=True):
    """The first peer of a restored mesh is about to start."""


class ResumeAsked(msgspec.Struct, frozen=True):
    """An operator runs ``mesh restore --resume``."""


def needs_bank(index: int) -> bool:
    """Return whether a refund fails while the bank is closed."""
    return index % 4 == 3
