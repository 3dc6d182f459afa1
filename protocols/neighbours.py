"""The few members with which a peer exchanges what everybody must know.

Gossip chooses them (`protocols/gossip/rings.py`), and the other protocols read them through
`Overlay`. `protocols.signals.NeighboursChanged` reports changes.
"""

from collections.abc import Collection
from typing import Protocol

from protocols.machine import SECOND_NS


class Everybody:
    """The `Overlay` of a machine that runs without gossip: each of its members is a neighbour."""

    forwards = is_sparse = False
    patience_ns = 0
    stranger = None

    def __init__(self, members: Collection[bytes]) -> None:
        self._members = members

    def neighbours(self) -> tuple[bytes, ...]:
        """Return all members, sorted."""
        return tuple(sorted(self._members))

    branches = neighbours


class Overlay(Protocol):
    """A peer's neighbours, and its edges in the tree over which news is forwarded."""

    @property
    def forwards(self) -> bool:
        """Whether news has to be forwarded. If not, its origin sends it to every member."""

    @property
    def is_sparse(self) -> bool:
        """Whether the mesh forwards, or will once this newcomer has learned the mesh's version."""

    @property
    def patience_ns(self) -> int:
        """How much longer this peer waits before a silence may open links or cause repetitions.

        It is 0 unless the mesh is sparse and this peer seems slow, and at most eight seconds.
        """

    @property
    def stranger(self) -> bytes | None:
        """A random live member, drawn anew about once a minute, or None if all are neighbours.

        Digests go to it too, so that lying neighbours cannot cut a peer off.
        """

    def neighbours(self) -> tuple[bytes, ...]:
        """Return the live neighbours, sorted. Two peers with the same view agree on being such."""

    def branches(self) -> tuple[bytes, ...]:
        """Return the neighbours that are adjacent to this peer in a tree that spans the mesh.

        Peers with the same view compute the same tree. A silent peer cuts it, so whatever travels
        over it needs digests as well.
        """


def stretched(duration: int, overlay: Overlay) -> int:
    """Return a pause or a timeout, multiplied by one plus the seconds of a peer's patience."""
    return duration * (1 + overlay.patience_ns // SECOND_NS)


NO_FORWARDING: Overlay = Everybody(())
"""For a machine that runs without gossip, and sends everything to the members directly."""
