"""What it would cost the partitions if a peer left for good, judged by routes and by gossip."""

from collections.abc import Iterable
from collections.abc import Set as AbstractSet

import msgspec

from protocols.partitions.members import Members
from protocols.partitions.routes import Route, peer_of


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


def departure_of(peer: bytes, routes: Iterable[Route], members: Members) -> Departure:
    """Work out the consequences of a peer's departure."""
    up = {each for each in members.eligible() if each not in members.revoked}
    others = up - {peer}
    needed_by, blocked, away = [], [], set[bytes]()
    for route in routes:
        holders = {peer_of(replica) for replica in route.replicas}
        if peer not in holders:
            continue
        voters = [peer_of(voter) for voter in route.voters]
        absent = {each for each in holders - up - {peer} if each not in members.revoked}
        is_needed = peer in voters and not _is_majority(voters, others)
        # The last peer that is up must not be left with the only current copy.
        lacks_successors = peer in voters and len(others) < (2 if absent else 1)
        is_blocked = lacks_successors or not _is_majority(voters, up)
        if is_needed:
            needed_by.append(route.partition)
        if is_blocked:
            blocked.append(route.partition)
        if is_needed or is_blocked:
            away |= absent
    return Departure(tuple(needed_by), tuple(blocked), tuple(sorted(away)))


def needing(peers: AbstractSet[bytes], routes: Iterable[Route], members: Members) -> list[int]:
    """Return the partitions that would lack a majority if all of these peers vanished at once."""
    others = {each for each in members.up if each not in members.revoked} - peers
    voters = {route.partition: [peer_of(voter) for voter in route.voters] for route in routes}
    return [
        partition
        for partition, its in sorted(voters.items())
        if not peers.isdisjoint(its) and not _is_majority(its, others)
    ]


def _is_majority(voters: list[bytes], up: set[bytes]) -> bool:
    return 2 * sum([voter in up for voter in voters]) > len(voters)
