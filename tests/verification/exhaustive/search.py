"""Visits every run within the bounds, many runs at a time.

Runs differ mostly in ways that do not matter to safety, such as which duplicate arrived first.
So the search works on **groups** of states. A group has a history and, for each peer, a set of
hosts, and stands for every combination of those hosts with any part of that history.

A group is first closed: steps that are not milestones add their hosts and messages to it until
nothing is new. Each milestone then leads to another group. Groups are merged if they agree on
all disks, on what leaders have decided, and on the votes and acknowledgements still of use.

Closing and merging only ever add states, so every state of every real run lies in some group,
and a search that finds no violation proves that there is none within the bounds. A group may
also hold states that no run reaches. Whatever is found in one, be it a violation or a situation,
therefore counts only when `traces` has found a real run that leads to it.
"""

import heapq
from functools import lru_cache
from itertools import count

CLOSURES_KEPT = 200_000


class Group:
    __slots__ = ("disks", "history", "hosts", "is_queued", "parent")

    def __init__(self, disks, hosts, history, parent):
        self.disks, self.hosts, self.history, self.parent = disks, hosts, history, parent
        self.is_queued = False

    def route(self):
        """Return the combinations of disks on one way from the start to this group."""
        group, found = self, set()
        while group is not None:
            found.add(group.disks)
            group = group.parent
        return found


class Search:
    """Iterating yields each closed group, and yields it again if a merge has enlarged it.

    A search can be confined to the input bits in `allowed` and to the disks of a `route`.
    """

    def __init__(self, space, allowed=-1, route=None):
        self.space, self._allowed, self._route = space, allowed, route
        self.groups = {}
        self._queue, self._order = [], count()
        self._close_peer = lru_cache(CLOSURES_KEPT)(self._close_peer_anew)
        hosts, history = space.start
        disks = tuple(space.durable_of[host] for host in hosts)
        self._merge(disks, [frozenset([host]) for host in hosts], history, None)

    def __iter__(self):
        while self._queue:
            group = heapq.heappop(self._queue)[-1]
            group.is_queued = False
            milestones = self._close(group)
            yield group
            for peer, exits in enumerate(milestones):
                for disk, entered, produced in exits:
                    disks = (*group.disks[:peer], disk, *group.disks[peer + 1 :])
                    if self._route is None or disks in self._route:
                        hosts = group.hosts.copy()
                        hosts[peer] = entered
                        self._merge(disks, hosts, group.history | produced, group)

    def _merge(self, disks, hosts, history, parent):
        space = self.space
        durables = [space.durables[disk] for disk in disks]
        telling = space.decisions
        for durable in durables:
            telling |= space.promises[durable.id, durable.hard_state.term]
        key = (disks, history & telling)
        group = self.groups.get(key)
        if group is None:
            group = self.groups[key] = Group(disks, hosts, history, parent)
        else:
            is_larger = history & ~group.history
            group.history |= history
            for peer, (known, new) in enumerate(zip(group.hosts, hosts, strict=True)):
                if not (new is known or new <= known):
                    group.hosts[peer], is_larger = known | new, True
            if not is_larger:
                return
        if not group.is_queued:
            group.is_queued = True
            # Milestones raise the rank, so a group is normally complete when its turn comes.
            rank = (sum(map(_rank, durables)), (history & space.decisions).bit_count())
            heapq.heappush(self._queue, (rank, next(self._order), group))

    def _close(self, group):
        """Close a group, and return the milestones of each peer."""
        space, hosts = self.space, group.hosts
        ids = [space.durables[disk].id for disk in group.disks]
        milestones, offered = [()] * len(ids), [None] * len(ids)
        is_closed = False
        while not is_closed:
            is_closed = True
            for peer, replica in enumerate(ids):
                inputs = group.history & space.inputs[replica] & self._allowed
                if inputs != offered[peer]:
                    offered[peer], is_closed = inputs, False
                    hosts[peer], produced, milestones[peer] = self._close_peer(hosts[peer], inputs)
                    group.history |= produced
        return milestones

    def _close_peer_anew(self, hosts, inputs):
        space = self.space
        reached, unvisited, all_produced, exits = set(hosts), list(hosts), 0, {}
        for host in unvisited:
            for (after, produced, is_milestone), causes in space.edges(host, inputs).items():
                if not causes & inputs:
                    continue
                if is_milestone:
                    exits.setdefault((space.durable_of[after], produced), []).append(after)
                    continue
                all_produced |= produced
                if after not in reached:
                    reached.add(after)
                    unvisited.append(after)
        # Milestones that differ only in other messages lead to the same group.
        merged = {}
        for (disk, produced), entered in exits.items():
            key = (disk, produced & space.telling)
            known, bits = merged.get(key, (frozenset(), 0))
            merged[key] = (known.union(entered), bits | produced)
        milestones = [(disk, *found) for (disk, _), found in merged.items()]
        return hosts if len(reached) == len(hosts) else frozenset(reached), all_produced, milestones


def _rank(durable):
    log, (term, vote) = durable.log, (durable.hard_state.term, durable.hard_state.vote)
    position = log[-1].term * 16 + len(log) if log else 0
    return durable.has_rejoined * 4096 + term * 32 + (vote is not None) + position
