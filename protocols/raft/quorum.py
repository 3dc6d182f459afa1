"""Majorities of simple and joint configurations (paper sections 5.3 and 6).

A quorum is a majority of the voters and, in a joint configuration, also a majority of
the outgoing voters. Learners and replicas outside the configuration never count.
"""

from collections.abc import Collection, Mapping

from protocols.raft.configuration import Configuration, ReplicaId


def quorum_value(configuration: Configuration, values: Mapping[ReplicaId, int]) -> int:
    """Return the highest value, such as a match index, that a quorum of the voters has reached.

    A replica that is missing from `values` counts as 0.
    """
    value = _majority_value(configuration.voters, values)
    if configuration.outgoing:
        return min(value, _majority_value(configuration.outgoing, values))
    return value


def is_quorum(configuration: Configuration, replicas: Collection[ReplicaId]) -> bool:
    """Whether the replicas include a quorum."""
    return quorum_value(configuration, dict.fromkeys(replicas, 1)) == 1


def blocks_quorum(configuration: Configuration, replicas: Collection[ReplicaId]) -> bool:
    """Whether no quorum can be formed without at least one of the replicas."""
    others = [member for member in configuration.members if member not in replicas]
    return not is_quorum(configuration, others)


def _majority_value(voters: tuple[ReplicaId, ...], values: Mapping[ReplicaId, int]) -> int:
    """Return the highest value that a majority of `voters` has reached, or 0 without voters."""
    if not voters:
        return 0
    return sorted([values.get(voter, 0) for voter in voters])[(len(voters) - 1) // 2]
