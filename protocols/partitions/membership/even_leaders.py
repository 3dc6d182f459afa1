"""Spreads the leaders of all partitions evenly over the peers that may lead them.

Each partition starts with its first candidate. While a chain of partitions leads from one peer to
another that has at least two fewer, each partition of that chain moves one step along it. What is
left is an optimal semi-matching (Harvey, Ladner, Lovász and Tamir, 2003), and few partitions have
left their first candidates. This is a pure function, so peers that know the same voters agree.
"""

from collections import deque
from collections.abc import Mapping, Sequence

Candidates = Mapping[int, Sequence[bytes]]
"""The peers that may lead each partition, the best first."""


def even_leaders(candidates: Candidates) -> dict[int, bytes]:
    """Return the peer that should lead each partition."""
    led: dict[bytes, list[int]] = {peer: [] for each in candidates.values() for peer in each}
    for partition in sorted(candidates):
        led[candidates[partition][0]].append(partition)
    while any(
        _pass_one_on(peer, candidates, led)
        for peer in sorted(led, key=lambda peer: (-len(led[peer]), peer))
        if len(led[peer]) > 1
    ):
        pass
    return {partition: peer for peer, partitions in led.items() for partition in partitions}


def _pass_one_on(giver: bytes, candidates: Candidates, led: dict[bytes, list[int]]) -> bool:
    """Move partitions along a shortest chain from a peer, and return whether there is one."""
    reached: dict[bytes, tuple[bytes, int]] = {}
    """For each peer, who could give it which partition."""
    frontier = deque([giver])
    while frontier:
        holder = frontier.popleft()
        for partition in led[holder]:
            for peer in candidates[partition]:
                if peer != giver and peer not in reached:
                    reached[peer] = holder, partition
                    frontier.append(peer)
        takers = [peer for peer in frontier if len(led[peer]) + 2 <= len(led[giver])]
        if takers:
            taker = min(takers, key=lambda peer: len(led[peer]))
            while taker != giver:
                holder, partition = reached[taker]
                led[holder].remove(partition)
                led[taker].append(partition)
                taker = holder
            return True
    return False
