"""The few members that a leader considers for a replica, in a mesh that forwards.

A leader has to ask a member whether it is a newcomer or sleeps (`tenure.py`), and that costs a
link. So it asks only those that could displace one of the present holders:

1. the best others, as many as a partition has voters, without regard to their age;
2. if any peer so far is a newcomer, also the best voters of other partitions that are not known to
   be newcomers. The oldest hosts are among these, because they are preferred everywhere.

A member that has not been asked counts as the newest of all.
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet

from protocols.partitions.membership.members import Members
from protocols.partitions.membership.placement import choose


def shortlist(
    partition: int,
    replication: int,
    holders: AbstractSet[bytes],
    members: Members,
    is_usable: Callable[[bytes], bool],
) -> list[bytes]:
    """Return the holders that are up, and the usable members that might do better."""
    up, preferences = members.up, members.preferences(replication, heeds_age=False)
    others = [it.site for peer, it in up.items() if peer not in holders and is_usable(peer)]
    chosen = [peer for peer in sorted(holders) if peer in up]
    chosen += [site.peer for site in choose(partition, replication, others, (), preferences)]
    if any(up[peer].joined_ms for peer in chosen):
        old = [it for it in others if members.votes(it.peer) and not up[it.peer].joined_ms]
        chosen += [site.peer for site in choose(partition, replication, old, (), preferences)]
    return list(dict.fromkeys(chosen))
