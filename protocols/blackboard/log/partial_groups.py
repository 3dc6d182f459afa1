"""Finds an atomic group of edits of which this replica has applied only a part.

A group is one segment, which a replica normally applies in one step. There are two exceptions. A
replica that has missed earlier writes holds back the ops that depend on them. And a replica that is
catching up gets old segments without their superseded ops, before it gets the superseding ops. In
both cases, a gap in the known sequence numbers begins or ends inside a segment.
"""

from protocols.blackboard.log.chains import Chains
from protocols.blackboard.log.version_vectors import Chain

GAPS_LIMIT = 32
"""How many gaps are examined. A further one is assumed to divide a group."""

Group = tuple[Chain, int]
"""Identifies a partly applied group by its chain and the first sequence number of the gap."""


def partial_group(chains: Chains) -> Group | None:
    """Return one group of edits that this replica has applied only in part, or None."""
    left = GAPS_LIMIT
    for chain, state in chains.states.items():
        if state.known.prefix >= state.head_last:
            continue
        if state.known.is_full:
            return chain, state.known.prefix + 1
        for first, last in state.known.missing(1, state.head_last):
            left -= 1
            for edge in (first, last + 1):
                header, _ = next(state.kept.headers_in(edge, edge), (None, None))
                if left < 0 or (header is not None and header.first < edge):
                    return chain, first
    return None
