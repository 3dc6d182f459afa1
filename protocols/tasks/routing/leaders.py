"""Which peer leads each partition, as far as this peer knows.

What is known here is a hint. Asking the wrong peer costs a redirect, and never a wrong answer.
"""

from collections.abc import Callable, Container, Iterable

from protocols.machine import SECOND_NS, Now
from protocols.neighbours import NO_FORWARDING, Overlay
from protocols.signals import MemberUp, PartitionLed, PartitionRouted, SpaceReported
from protocols.tasks.ids import (
    HINT_LENGTH,
    LAST_BOOT,
    LOCAL,
    LOCAL_MARK,
    TAG_LENGTH,
    boot_in,
    hint_for,
    keeper_in,
    local_hint_in,
    local_hint_of,
    partition_of,
    peer_tag,
    tags_in,
    was_drawn_for_local_store,
)
from protocols.tasks.parameters import MEMBERS_LIMIT, NEVER, TERM
from protocols.tasks.parts import Part
from protocols.tasks.routing.space import Shortage, in_need_of_room, no_space
from protocols.tasks.skills.catalogue import Catalogue

DENIED_NS = 5 * SECOND_NS
"""For this long a leader is not asked again after it has denied that it leads, or was silent."""
HEARD_NS = SECOND_NS // 4
"""For this long a leader's answer, or its majority's confirmation, makes a probe unnecessary."""
TERM_BITS = 24
"""A recovery starts a new generation, whose terms rank above all terms of earlier ones."""

Keepers = Callable[[int], Container[bytes]]
"""Returns the members that may keep tasks or cached results at an instant, in a large mesh."""


def no_keepers(now: int) -> Container[bytes]:
    """Stand in for the bulletins of a mesh that does not forward."""
    return ()


class Leaders(Part):
    """This peer's routing table: each partition's leader and replicas, and their disk space.

    Attributes:
        count: How many partitions there are, or 0 until this peer has heard of them.
        stored_count: How many this peer's store said that there are, when the peer started.
        terms: The partitions that this peer leads, with the term that their attempts carry.
    """

    def __init__(
        self,
        me: bytes,
        boot: int,
        catalogue: Catalogue,
        overlay: Overlay = NO_FORWARDING,
        keepers: Keepers = no_keepers,
        may_hold_replicas: Callable[[bytes], bool | None] = bool,
    ) -> None:
        self._may_hold_replicas = may_hold_replicas
        self._keepers = keepers
        self._overlay = overlay
        self._me = me
        self._boot = boot
        self._drained: dict[str, tuple[bytes, int]] = {}
        """The peers that were drained and their last boots, by their part of a local hint."""
        self._catalogue = catalogue
        self.count = 0
        self.stored_count = 0
        self.terms: dict[int, int] = {}
        self._routes: dict[int, PartitionRouted] = {}
        self._denied_until: dict[int, int] = {}
        self._heard_at: dict[bytes, int] = {}
        self._confirmed_at: dict[tuple[bytes, ...], int] = {}
        """When a leader was last known to reach its majority, by `_group`."""
        self._changed_at = 0
        self.exhausted: dict[bytes, SpaceReported] = {}
        """The peers whose stores have reached their limits."""
        self._scarce: dict[bytes, SpaceReported] = {}
        """The peers that are short of disk space, or full."""
        self._withdrawn: tuple[bytes, ...] = ()

    # What is learnt.

    def changed(self, now: int) -> None:
        """Record that leaders may be changing now, so that requests wait briefly for a missing one.

        An election may be under way, or this peer may be about to learn who leads.
        """
        self._changed_at = now

    def routed(self, route: PartitionRouted, now: int) -> None:
        """Store a partition's new leader and replicas."""
        self.count = route.count
        self._routes[route.partition] = route
        self._denied_until.pop(route.partition, None)
        self.changed(now)

    def started(self, led: PartitionLed) -> None:
        """Record that this peer now leads a partition, and in which term."""
        self.count = led.count
        self.terms[led.partition] = TERM + ((led.generation - 1) << TERM_BITS) + led.term

    def ended(self, partition: int, now: int) -> None:
        """Record that this peer has stopped leading a partition."""
        del self.terms[partition]
        self.changed(now)

    def deny(self, partition: int, peer: bytes, now: int) -> None:
        """Avoid a partition's known leader for a while, because it does not answer as such."""
        route = self._routes.get(partition)
        if route is not None and route.leader == peer:
            if partition not in self._denied_until:
                self.changed(now)
            self._denied_until[partition] = now + DENIED_NS

    def silent(self, peer: bytes, now: int) -> None:
        """Avoid a peer that does not answer for a while, in all the partitions that it leads."""
        for partition in self._routes:
            self.deny(partition, peer, now)

    def heard(self, peer: bytes, partition: int, now: int) -> None:
        """Record when a peer has answered as a partition's leader, and stop avoiding it."""
        if len(self._heard_at) >= MEMBERS_LIMIT:
            self._heard_at.clear()
        self._heard_at[peer] = now
        self._denied_until.pop(partition, None)

    def confirmed(self, leader: bytes, partition: int, now: int) -> None:
        """Record when a majority confirmed a partition's leader, for `was_confirmed`."""
        if len(self._confirmed_at) >= MEMBERS_LIMIT:
            self._confirmed_at.clear()
        self._confirmed_at[self._group(leader, partition)] = now

    def forget_peer(self, peer: bytes) -> None:
        """Drop what is known about a peer that gossip has forgotten."""
        self._heard_at.pop(peer, None)

    def drained(self, boots: Iterable[tuple[bytes, int]]) -> None:
        """Replace the list of drained peers, each given with the last boot that was drained."""
        self._drained = {keeper_in(local_hint_of(peer)): (peer, boot) for peer, boot in boots}
        for peer, boot in self._drained.values():
            if peer == self._me:
                # The boot counter repeats where a disk is replaced by an older copy.
                self._boot = max(self._boot, boot + 1)

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Stop avoiding a member that is back, for the partitions that it is known to lead."""
        for partition, route in self._routes.items():
            if route.leader == member.peer:
                self._denied_until.pop(partition, None)

    def space_reported(self, report: SpaceReported) -> None:
        """Record that a peer is short of disk space, or that it no longer is."""
        if report.use.level == "ok":
            self._scarce.pop(report.peer, None)
        else:
            self._scarce[report.peer] = report
        if report.use.is_exhausted:
            self.exhausted[report.peer] = report
        else:
            self.exhausted.pop(report.peer, None)

    def note_withdrawn(self, peers: tuple[bytes, ...]) -> None:
        """Replace the list of peers that have withdrawn with a full disk.

        Their lack of space no longer makes the partitions that they replicate refuse work.
        """
        self._withdrawn = peers

    # What is known.

    def partition_of(self, task: str) -> int:
        """Return the partition of an id. Until their number is known, none has a leader."""
        return partition_of(task, self.count or 1)

    def of(self, partition: int, now: int) -> bytes:
        """Return a partition's leader, or no bytes if no leader is reachable."""
        if partition in self.terms:
            return self._me
        route = self._routes.get(partition)
        if route is None or now < self._denied_until.get(partition, 0):
            return b""
        return route.leader if route.leader in self._catalogue.members else b""

    @property
    def asks_few(self) -> bool:
        """Whether the mesh is so large that a message to a member may cost a new link."""
        return self._overlay.forwards

    def every(self) -> list[bytes]:
        """Return the live leaders of all partitions, each once, also those that are avoided."""
        found = dict.fromkeys([self.of(partition, NEVER) for partition in range(self.count)])
        return [leader for leader in found if leader]

    def knowing(self, now: int) -> tuple[bytes, ...]:
        """Return this peer, and the live members that may have any task or cached result.

        In a large mesh, these are the leaders and the members that say so. A leader that is slow
        or missing is no reason to ask the others, which would only add to an overload.
        """
        everybody = self._catalogue.everybody()
        if not (self.asks_few and self.count):
            return everybody
        known, keepers = {self._me, *self.every()}, self._keepers(now)
        return tuple([peer for peer in everybody if peer in known or peer in keepers])

    @property
    def may_lead(self) -> bool:
        """Whether this peer has the right to hold replicas, and so to speak as a leader."""
        return bool(self._may_hold_replicas(self._me))

    def neighbours(self) -> tuple[bytes, ...]:
        """Return the live members with which this peer exchanges what all must know."""
        if self._overlay.is_sparse:
            return self._overlay.neighbours()
        return tuple(self._catalogue.members)

    def serving(self, member: bytes) -> bytes:
        """Return the one leader that looks after a member, or no bytes if there is no leader.

        The members are shared out over the partitions by their ids. The next partition that has a
        leader stands in for one that has none.
        """
        for step in range(self.count):
            if leader := self.of((int.from_bytes(member) + step) % self.count, NEVER):
                return leader
        return b""

    def why_unavailable(self, partition: int) -> str:
        """Return why a request for a partition got no answer, and what to try."""
        which = (
            f"partition {partition} has no leader" if self.count else "no partition has a leader"
        )
        return f"{which} that answers this peer (`mesh partitions` shows the replicas)"

    def may_keep_here(self, tasks: Iterable[str]) -> bool:
        """Return whether all these tasks may be stored in this peer's local store.

        Each id has to be one for which a lookup would ask this peer.
        """
        endings = {task[-2 * TAG_LENGTH - HINT_LENGTH :] for task in tasks}
        return all(self._is_named(self._me, each) or self._may_roam(each) for each in endings)

    def keepers(self, task: str) -> list[bytes]:
        """Return the live peers whose local stores may have a task."""
        may_roam = self._may_roam(task)
        return [p for p in self._catalogue.everybody() if may_roam or self._is_named(p, task)]

    def others(self, task: str, now: int) -> list[bytes]:
        """Return the live peers that a task's id does not name, but which may have it locally.

        They are asked after the keepers, before the task is reported as unknown.

        A call stays where it ended, also if its partition has gained voters since (`_may_roam`).
        """
        peers = self.knowing(now) if self._has_hint(task) else ()
        return [peer for peer in peers if not self._is_named(peer, task)]

    def absent_keepers(self, task: str) -> list[bytes]:
        """Return the absent peers that have to answer before a task is reported as unknown."""
        if not self._may_roam(task):
            return self._named_and_away(task)
        replicas = self.replicas(self.partition_of(task))
        return [
            peer
            for peer in self.away()
            if peer in replicas
            or self._is_named(peer, task)
            or not self._catalogue.has_departed(peer)
        ]

    def absent_keepers_of_question(self, question: str) -> list[bytes]:
        """Return the absent peers that have to answer before a question is reported as unknown.

        Only a local id names its keeper, and any other question may be at any peer. One that left
        in an orderly way has handed its tasks over if it could.
        """
        if local_hint_in(question):
            return self._named_and_away(question)
        return [peer for peer in self.away() if not self._catalogue.has_departed(peer)]

    def _named_and_away(self, task: str) -> list[bytes]:
        if self.has_drained_keeper(task):
            return []
        return [peer for peer in self.away() if self._is_named(peer, task)]

    def known_peers(self) -> set[bytes]:
        """Return the peers that are here, are away or have been revoked."""
        return {*self._catalogue.everybody(), *self.away(), *self._catalogue.revoked()}

    def has_unknown_keeper(self, task: str) -> bool:
        """Return whether a local id names a peer of which this peer knows nothing.

        That peer may never have reached the others, and still have the task. Or it was drained so
        long ago that gossip no longer lists it. The two cases cannot be told apart.
        """
        hint = local_hint_in(task)
        if not hint or self.has_drained_keeper(task):
            return False
        return all(boot_in(hint, peer) is None for peer in self.known_peers())

    def has_drained_keeper(self, task: str) -> bool:
        """Return whether the peer that made a local id has since been drained of all its tasks.

        The task is then in its partition, or has been forgotten. A denial by the partition proves
        the latter only if it was asked for after this became true.
        """
        hint = local_hint_in(task)
        if (drained := self._drained.get(keeper_in(hint))) is None:
            return False
        peer, last_boot = drained
        boot = boot_in(hint, peer)
        return boot is not None and boot <= last_boot and boot != LAST_BOOT

    def _is_named(self, peer: bytes, task: str) -> bool:
        """Return whether an id names a peer as a keeper of its task."""
        if was_drawn_for_local_store(task):
            return task.endswith(local_hint_of(peer)[-len(LOCAL_MARK) - HINT_LENGTH :])
        return peer_tag(peer) in tags_in(task) and self._has_hint(task)

    def _may_roam(self, task: str) -> bool:
        """Return whether a task may be in the local store of a peer that its id does not name.

        A partition with a single voter replicates no calls, so a call stays at whichever peer its
        client has moved to.
        """
        is_lone = self.has_one_voter(self.partition_of(task))
        return is_lone and self._has_hint(task)

    def _has_hint(self, task: str) -> bool:
        return task.endswith(hint_for(self.partition_of(task)))

    def was_drained(self, peer: bytes) -> bool:
        """Return whether a peer has handed over all that it had, in order to leave for good."""
        return any(each == peer for each, _ in self._drained.values())

    def away(self) -> list[bytes]:
        """Return the absent peers that may come back, including replicas that were never met."""
        catalogue = self._catalogue
        replicas = [peer for each in self._routes for peer in self.replicas(each)]
        known = dict.fromkeys((*catalogue.acquaintances(), *replicas))
        return [p for p in known if not (catalogue.is_here(p) or catalogue.is_revoked(p))]

    def replicas(self, partition: int) -> tuple[bytes, ...]:
        """Return the peers that hold a partition's replicas."""
        route = self._routes.get(partition)
        return () if route is None else (*route.voters, *route.learners)

    def is_short_of_space(self, partition: int) -> bool:
        """Return whether a replica of a partition is at a peer that is short of space, or full.

        For `LOCAL`, it returns whether this peer is.
        """
        return bool(self._scarce) and any(peer in self._scarce for peer in self._disks(partition))

    def shortage(self, partition: int) -> Shortage | None:
        """Return how many bytes a partition should free by deleting ended runs early, or None.

        That is its equal share of the excess at a replica's peer which is short of disk space.
        """
        route = self._routes.get(partition) if self._scarce else None
        if route is None or (report := in_need_of_room(route, self._scarce)) is None:
            return None
        held = sum([report.peer in self.replicas(each) for each in self._routes])
        excess = report.use.excess_bytes
        return Shortage(report.name, report.use.is_quota, excess, -(-excess // held))

    def require_space(self, partitions: Iterable[int]) -> None:
        """Refuse new work for partitions that have a replica on a full disk.

        `partitions` is iterated only if some peer is short of space.

        Raises:
            Refused: One of them has a replica at a peer that is full.
        """
        for partition in dict.fromkeys(partitions) if self._scarce else ():
            for peer in self._disks(partition):
                report = self._scarce.get(peer)
                if report is not None and report.use.level == "full":
                    raise no_space(report)

    def exhausted_replica(self, partition: int) -> SpaceReported | None:
        """Return the report of a peer that holds a replica and has reached its limit, if any."""
        return next(filter(None, map(self.exhausted.get, self._replica_disks(partition))), None)

    def _disks(self, partition: int) -> tuple[bytes, ...]:
        return (self._me,) if partition == LOCAL else self._replica_disks(partition)

    def _replica_disks(self, partition: int) -> tuple[bytes, ...]:
        return tuple([peer for peer in self.replicas(partition) if peer not in self._withdrawn])

    def was_heard(self, peer: bytes, now: int) -> bool:
        """Return whether a leader has answered so recently that it can be assumed to be working."""
        return peer == self._me or now < self._heard_at.get(peer, -HEARD_NS) + HEARD_NS

    def was_confirmed(self, partition: int, now: int) -> bool:
        """Return whether a partition's leader is known to have reached its majority just now."""
        if partition == LOCAL:
            return True
        leader = self.of(partition, now)
        if self.has_one_voter(partition):
            return self.was_heard(leader, now)
        return now < self._confirmed_at.get(self._group(leader, partition), -HEARD_NS) + HEARD_NS

    def _group(self, leader: bytes, partition: int) -> tuple[bytes, ...]:
        """Return the leader and the voters. Partitions that share them are cut off together."""
        route = self._routes.get(partition)
        return (leader,) if route is None else (leader, *sorted(route.voters))

    def are_all_reachable(self, now: int) -> bool:
        """Return whether every partition has a leader that can be asked."""
        return self.count > 0 and all(self.of(each, now) for each in range(self.count))

    def may_be_electing(self, patience_ns: int, now: int) -> bool:
        """Return whether any partition's leader may have changed in the last `patience_ns`.

        A missing leader is then worth waiting for. A new route, a leader's denial, the end of this
        peer's leadership, a lost member and this peer's start all count.
        """
        return now < self._changed_at + patience_ns

    def has_one_voter(self, partition: int) -> bool:
        """Return whether a commit of a partition needs one disk only, as in a mesh of two."""
        route = self._routes.get(partition)
        return route is not None and len(route.voters) == 1

    def copies(self, partition: int) -> int:
        """Return how many voters of a partition are up, and at least the majority that commits.

        This says nothing about rows that are not committed yet, because the voters may change.
        """
        route = self._routes.get(partition)
        if route is None:
            return 1
        voters = dict.fromkeys(route.voters)
        return max(sum(map(self._catalogue.is_here, voters)), len(voters) // 2 + 1)

    def preferred(self, number: int, now: int) -> int:
        """Pick a partition by `number`, among those led here, or else among the reachable ones."""
        led = sorted(self.terms)
        return led[number % len(led)] if led else self._reachable(number, now)

    def _reachable(self, number: int, now: int) -> int:
        every = range(self.count or 1)
        best = [each for each in every if self.of(each, now)] or every
        return best[number % len(best)]

    @property
    def may_be_unknown(self) -> bool:
        """Whether this peer has not heard of any partition, so other members may not know it yet.

        They could then find its tasks only by ids that name this peer.
        """
        return not self.count

    def hint(self, number: int, now: int) -> str:
        """Return a hint for a client's generated keys: a partition led here, or else reachable.

        `number` picks among those. The client's calls run at the leader, or here if the leader is
        lost before the client sends them.
        """
        return self._hint_for(self.preferred(number, now))

    def batch_hint(self, number: int, now: int) -> str:
        """Return the key suffix for one batch. Successive numbers rotate over live partitions."""
        return self._hint_for(self._reachable(number, now))

    def _hint_for(self, partition: int) -> str:
        if self.may_be_unknown:
            return self.local_hint()
        # A silent leader is still named, because a client takes another hint as worth another try.
        route = None if partition in self.terms else self._routes.get(partition)
        leader = route.leader if route is not None and route.leader else self._me
        return peer_tag(leader) + peer_tag(self._me) + hint_for(partition)

    def local_hint(self) -> str:
        """Return the id suffix for work that this peer accepts while no partition is reachable."""
        return local_hint_of(self._me, self._boot)


def generation_of(term: int) -> int:
    """Return the number of the generation that a partition's term belongs to."""
    return ((term - TERM) >> TERM_BITS) + 1
