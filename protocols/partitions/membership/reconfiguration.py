"""The next membership change that brings a partition closer to its `Placement`.

These are pure functions. As in CockroachDB's allocator, the rules have a fixed order, and the first
one that applies makes the only change:

1. Add the replicas that have been offered, as learners.
2. Remove the learners that the placement does not include, once their copies are not needed.
3. Change the voters, once the new ones have caught up.

Rule 3 has a stricter form for a placement with a sole voter and a standby. A sole voter commits
alone, so nothing but that rule makes sure that a second peer has what was committed before.

A rule's conditions must hold at two successive heartbeats, so a change never relies on a peer that
has been silent since the previous one. A change to a single voter also waits until the learner that
keeps the second copy has caught up. If that voter dies during the change, the partition has no
leader until it returns or the partition is recovered.
"""

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet

import msgspec

from protocols.partitions.membership.placement import Placement
from protocols.partitions.parameters import REPLICAS_LIMIT
from protocols.partitions.routes import peer_of
from protocols.raft.configuration import Configuration
from protocols.raft.quorum import is_quorum


class Replicas(msgspec.Struct, frozen=True, kw_only=True):
    """What a leader knows about the replicas of its partition.

    Attributes:
        placed: The replica at each peer of the placement, for those peers that have one.
        offered: New replicas at the other peers of the placement, which are no members yet.
        healthy: The replicas that answer.
        caught_up: The healthy replicas that have the recent commits and the last configuration.
        lost: The replicas that are known to be wiped or retired.
        barred: The replicas whose peers are revoked or are being evacuated.
    """

    configuration: Configuration
    placed: Mapping[bytes, bytes]
    offered: Sequence[bytes] = ()
    healthy: AbstractSet[bytes] = frozenset()
    caught_up: AbstractSet[bytes] = frozenset()
    lost: AbstractSet[bytes] = frozenset()
    barred: AbstractSet[bytes] = frozenset()

    @property
    def newcomers(self) -> list[bytes]:
        """The learners that the placement includes."""
        return [each for each in self.configuration.learners if each in self.placed.values()]

    @property
    def surplus(self) -> list[bytes]:
        """The learners that the placement does not include."""
        return [each for each in self.configuration.learners if each not in self.placed.values()]

    def relying_on(self, alive: AbstractSet[bytes]) -> "Replicas":
        """Return the same replicas, with all but these taken to be silent."""
        return msgspec.structs.replace(
            self, healthy=self.healthy & alive, caught_up=self.caught_up & alive
        )


def next_configuration(placement: Placement, replicas: Replicas) -> Configuration | None:
    """Return the configuration to change to, or None if the leader has to wait or is done."""
    change_voters = _change_voters if placement.standby is None else _change_to_sole_voter
    for rule in (_add_learners, _remove_learners, change_voters):
        wanted = rule(placement, replicas)
        if wanted is not None and wanted != replicas.configuration:
            return wanted
    return None


def _add_learners(placement: Placement, replicas: Replicas) -> Configuration:
    """Add the offered replicas. Surplus learners make room if the configuration is full."""
    voters = replicas.configuration.voters
    learners = [*replicas.newcomers, *replicas.offered, *replicas.surplus]
    return Configuration.of(voters, learners[: REPLICAS_LIMIT - len(voters)])


def _remove_learners(placement: Placement, replicas: Replicas) -> Configuration | None:
    """Remove surplus learners. Until the newcomers catch up, they may be the only second copy."""
    voters, newcomers = replicas.configuration.voters, replicas.newcomers
    if len(placement.peers) == 1:
        # No second copy will come. Only a learner that can stay on another disk is worth keeping.
        kept = [
            each
            for each in replicas.surplus
            if each not in replicas.barred and peer_of(each) not in placement.peers
        ]
        return Configuration.of(voters, [*newcomers, *kept])
    if _are_ready(placement.peers, replicas):
        return Configuration.of(voters, newcomers)
    return None


def _change_voters(placement: Placement, replicas: Replicas) -> Configuration | None:
    """Promote all newcomers and remove the voters that they replace, in one joint change."""
    if not _are_ready(placement.voters, replicas):
        return None
    voters = [replicas.placed[peer] for peer in placement.voters]
    wanted = Configuration.of(voters, replicas.surplus)
    return wanted if is_quorum(wanted, replicas.healthy) else None


def _change_to_sole_voter(placement: Placement, replicas: Replicas) -> Configuration | None:
    """Give the only vote to one replica, once both it and the standby have caught up.

    The old voters may still commit entries that the standby lacks. So they become learners, which
    `_remove_learners` keeps until the standby has caught up with this change too.
    """
    if not all(replicas.placed.get(peer) in replicas.caught_up for peer in placement.peers):
        return None
    voter = replicas.placed[placement.voters[0]]
    learners = set(replicas.configuration.members) - replicas.lost - {voter}
    return Configuration.of([voter], learners)


def _are_ready(peers: Sequence[bytes], replicas: Replicas) -> bool:
    """Return whether each of these peers has a voter, or a learner that has caught up."""
    ready = {*replicas.configuration.voters, *replicas.caught_up}
    return all(replicas.placed.get(peer) in ready for peer in peers)
