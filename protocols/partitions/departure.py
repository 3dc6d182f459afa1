"""What it would cost the partitions if a peer left for good, judged by routes and by gossip.

Routes are not stored, so a peer that restarts without a majority has none. It judges by the
configurations of its own replicas then. If it knows nothing of a partition, it assumes the worst.
"""

from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet

import msgspec

from protocols.partitions.members import Members
from protocols.partitions.routes import peer_of


class Holders(msgspec.Struct, frozen=True):
    """The peers that hold a partition's replicas. There are no voters if they are unknown."""

    partition: int
    voters: tuple[bytes, ...] = ()
    peers: frozenset[bytes] = frozenset()

    @classmethod
    def of(cls, partition: int, voters: Sequence[bytes], others: Iterable[bytes]) -> "Holders":
        """Return the holders of a partition's voters and of its other replicas."""
        peers = frozenset(map(peer_of, (*voters, *others)))
        return cls(partition, tuple(map(peer_of, voters)), peers)


class Departure(msgspec.Struct, frozen=True):
    """The consequences of one peer's departure.

    Attributes:
        needed_by: The partitions that would lack a majority if the peer vanished now.
        blocked: The partitions that cannot move the peer's replica away, because they have no
            majority even with it, or because too few other peers are up.
        away: The peers that are down and hold replicas of these two kinds of partitions.
    """

    needed_by: tuple[int, ...]
    blocked: tuple[int, ...]
    away: tuple[bytes, ...]


def departure_of(peer: bytes, partitions: Iterable[Holders], members: Members) -> Departure:
    """Work out the consequences of a peer's departure."""
    up = {each for each in members.eligible() if each not in members.revoked}
    others = up - {peer}
    needed_by, blocked, away = [], [], set[bytes]()
    for holders in partitions:
        voters = holders.voters
        if not _may_include(holders, {peer}, members):
            continue
        absent = {each for each in holders.peers - up - {peer} if each not in members.revoked}
        # A learner is needed too while the voters are away, because it may be the last copy.
        is_needed = not _is_majority(voters, others)
        # The last peer that is up must not be left with the only current copy.
        lacks_successors = peer in voters and len(others) < (2 if absent else 1)
        is_blocked = lacks_successors or not _is_majority(voters, up)
        if is_needed:
            needed_by.append(holders.partition)
        if is_blocked:
            blocked.append(holders.partition)
        if is_needed or is_blocked:
            away |= absent
    return Departure(tuple(needed_by), tuple(blocked), tuple(sorted(away)))


def needing(
    peers: AbstractSet[bytes], partitions: Iterable[Holders], members: Members
) -> list[int]:
    """Return the partitions that would lack a majority if all of these peers vanished at once."""
    others = {each for each in members.up if each not in members.revoked} - peers
    return [
        holders.partition
        for holders in partitions
        if _may_include(holders, peers, members) and not _is_majority(holders.voters, others)
    ]


def _may_include(holders: Holders, peers: AbstractSet[bytes], members: Members) -> bool:
    if holders.voters:
        return not peers.isdisjoint(holders.peers)
    return not all(map(members.lacks_right, peers))


def _is_majority(voters: Sequence[bytes], up: set[bytes]) -> bool:
    return 2 * sum([voter in up for voter in voters]) > len(voters)
