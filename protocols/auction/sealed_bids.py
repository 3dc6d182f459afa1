"""The state of commit and reveal, which lots for slots and lots for single tasks share."""

import enum
from typing import Generic, TypeVar

from protocols.auction.messages import Sealed

B = TypeVar("B")


class Phase(enum.Enum):
    """The phase of a lot; see docs/design/market.md#the-auction."""

    COMMITTING = enum.auto()
    REVEALING = enum.auto()
    AWARDED = enum.auto()


COMMITTING, REVEALING, AWARDED = Phase
"""Aliases of the phases, because Python 3.11 takes ten times as long to look one up in `Phase`."""


class SealedBids(Generic[B]):
    """The commitments, declines and reveals that an issuer has received for one lot.

    `B` is the type of a revealed bid.

    Attributes:
        commitments, declines, opened: By bidder, in order of arrival.
        sealed: The book, once the bidding is closed.
        mismatched: The bidders whose reveal did not match, or will not come.
    """

    __slots__ = ("commitments", "declines", "invited", "mismatched", "opened", "phase", "sealed")

    def __init__(self) -> None:
        self.invited: frozenset[bytes] = frozenset()
        self.phase = COMMITTING
        self.commitments: dict[bytes, bytes] = {}
        self.declines: dict[bytes, str] = {}
        self.sealed: tuple[Sealed, ...] = ()
        self.opened: dict[bytes, B] = {}
        self.mismatched: dict[bytes, None] = {}

    def is_invited(self, peer: bytes) -> bool:
        """Return whether a peer is a candidate of this lot."""
        return peer in self.invited

    def awaits_answer(self, peer: bytes) -> bool:
        """Return whether a peer may still commit or decline."""
        has_answered = peer in self.commitments or peer in self.declines
        return self.phase is COMMITTING and peer in self.invited and not has_answered

    def awaits_reveal(self, peer: bytes) -> bool:
        """Return whether a peer is in the book, and has yet to reveal its bid."""
        has_revealed = peer in self.opened or peer in self.mismatched
        return self.phase is REVEALING and peer in self.commitments and not has_revealed

    def all_answered(self) -> bool:
        """Return whether every invited peer has committed or declined."""
        return len(self.commitments) + len(self.declines) == len(self.invited)

    def close_book(self) -> None:
        """Fix the book of commitments, sorted by bidder, and enter the reveal phase."""
        self.sealed = tuple([Sealed(*line) for line in sorted(self.commitments.items())])
        self.phase = REVEALING

    def all_revealed(self) -> bool:
        """Return whether every bidder in the book has revealed, or is known to have failed to."""
        return len(self.opened) + len(self.mismatched) == len(self.sealed)
