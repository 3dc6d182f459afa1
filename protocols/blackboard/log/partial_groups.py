"""Finds a group of edits of which this replica has applied only a part.

A group is one segment, and is normally applied in one input. But a replica that has missed earlier
writes holds back the ops that name them. And one that catches up gets old segments without their
superseded ops, before it gets what supersedes those. Either way a gap begins or ends in a segment.
"""

from protocols.blackboard.log.chains import Chains
from protocols.blackboard.log.version_vectors import Chain

GAPS_LIMIT = 32
"""How many gaps are examined. A further one is assumed to divide a group."""

Group = tuple[Chain, int]
"""A chain, and the first number of the gap."""


def partial_group(chains: Chains) -> Group | None:
    """Returns one group that is applied in part, or None if all are whole."""
    left = GAPS_LIMIT
    for chain, state in chains.states.items():
        if state.known.is_full:
            return chain, state.known.prefix + 1
        for first, last in state.known.missing(1, state.head_last):
            left -= 1
            for edge in (first, last + 1):
                header, _ = next(state.kept.headers_in(edge, edge), (None, None))
                if left < 0 or (header is not None and header.first < edge):
                    return chain, first
    return None
