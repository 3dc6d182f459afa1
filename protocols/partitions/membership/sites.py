"""Which peers should keep the majority of every partition, so that the others may go away.

These peers are the **anchors**. They are found by narrowing the peers down, and a step is skipped
if it would leave too few for a majority:

1. Leave out the peers that have slept lately.
2. Take the home zone if one is named, or else the larger of two zones. With three or more zones,
   stop here: no zone gets a majority, so any one can be lost.
3. Leave out the newcomers, except on as many of the oldest hosts as a partition has voters.

This is a pure function of what all leaders are told, so they agree.
See docs/design/replication.md#sites.

The rules have these reasons:

- Without labels, only age and sleep tell a laptop from a server. The peer stores both, because
  uptime would make a restarted server the youngest, and a credential's date changes with each
  renewal.
- A newcomer gets a minority and may lead at once, so a mesh that grows can use it on the first day.
- A named home zone wins over the rule for three zones. Otherwise two laptops with zones of their
  own would hold a majority of every partition.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from protocols.partitions.membership.placement import Preferences, Site, voters_for


class Holder(msgspec.Struct, frozen=True):
    """A peer that may hold replicas.

    Attributes:
        home: The zone that its labels name as the home zone, or "".
        joined_ms: When it joined, or 0 unless it is a newcomer.
    """

    site: Site
    home: str = ""
    joined_ms: int = 0
    has_slept: bool = False


def preferences_for(
    holders: Sequence[Holder], replication: int, votes: Mapping[bytes, int]
) -> Preferences:
    """Return whom placement should prefer. `votes` counts the voters that each peer has now."""
    majority = voters_for(len(holders), replication) // 2 + 1
    awake = [each for each in holders if not each.has_slept]
    chosen = awake if _hosts(awake) >= majority else holders
    home = home_zone(each.home for each in holders)
    if in_zone := _leading_zone(chosen, home, majority, votes):
        chosen = _oldest(in_zone, replication)
    return Preferences(
        anchors=frozenset([each.site.peer for each in chosen]),
        sleepers=frozenset([each.site.peer for each in holders if each.has_slept]),
    )


def home_zone(named: Iterable[str]) -> str:
    """Return the zone that most peers name as the home zone, or "" if none names one."""
    counts = Counter(filter(None, named))
    return min(counts, key=lambda zone: (-counts[zone], zone), default="")


def _leading_zone(
    holders: Sequence[Holder], home: str, majority: int, votes: Mapping[bytes, int]
) -> list[Holder]:
    """Return the peers of the zone that should keep every majority, if there is such a zone."""
    zones: dict[str, list[Holder]] = {}
    for holder in holders:
        zones.setdefault(holder.site.zone, []).append(holder)
    if home and len(zones.get(home, ())) >= majority:
        return zones[home]
    if len(zones) > 2:
        return []

    def size(zone: str) -> tuple[int, int, int]:
        # Of two equal zones, the one with more voters wins, and then has still more of them.
        peers = zones[zone]
        return _hosts(peers), len(peers), sum([votes.get(each.site.peer, 0) for each in peers])

    able = [zone for zone in sorted(zones) if len(zones[zone]) >= majority]
    return zones[max(able, key=size)] if able else []


def _oldest(holders: Sequence[Holder], hosts: int) -> list[Holder]:
    """Return the peers on this many of the oldest hosts, and on all hosts that are as old."""
    joined: dict[str, int] = {}
    for holder in sorted(holders, key=lambda each: each.joined_ms):
        joined.setdefault(holder.site.host, holder.joined_ms)
    latest = max(list(joined.values())[:hosts])
    return [each for each in holders if joined[each.site.host] <= latest]


def _hosts(holders: Iterable[Holder]) -> int:
    return len({each.site.host for each in holders})
