"""Finds the absent peers that may come back. Gossip alone forgets them after half an hour."""

from mesh.core.peer import PeerCore


def absentees(core: PeerCore) -> set[bytes]:
    """Return the peers that are not up, and were neither revoked nor drained."""
    gossip = core.gossip
    known = {each.peer for each in gossip.members()} | {each.peer for each in gossip.unmet()}
    known.update(gossip.remembered_names(), core.tasks.away(), known_electors(core))
    return known.difference([core.peer], gossip.alive(), departed(core))


def without_replicas(core: PeerCore, away: set[bytes]) -> set[bytes]:
    """Return those of the absent peers that have no replica, and no known right to one.

    While the electors lack a quorum, the absent ones count as having a replica, because only they
    may have the latest entries of the log.
    """
    roll = core.log.electorate
    if roll is not None and roll.alive(away.__contains__) < roll.quorum:
        away = away.difference(roll.electors)
    is_listed, has_right = core.partitions.is_listed, core.gossip.may_hold_replicas
    return {peer for peer in away if not (is_listed(peer) or has_right(peer))}


def departed(core: PeerCore) -> set[bytes]:
    """Return the peers that were revoked, or were drained and are not known to have returned."""
    gossip = core.gossip
    drained = set(gossip.drained()).difference(gossip.remembered_names(), gossip.alive())
    return drained.union(core.trust.outcasts)


def known_electors(core: PeerCore) -> tuple[bytes, ...]:
    """Return the electors, as far as this peer knows them."""
    return core.log.electorate.electors if core.log.electorate else ()
