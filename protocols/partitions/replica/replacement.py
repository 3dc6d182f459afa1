"""How a leader moves its partition's replicas to where `membership/placement.py` wants them.

At each step, the leader:

1. describes the peers to `membership/placement.py`, which says which of them should hold replicas.
   In a mesh that forwards, these are only the peers of `membership/shortlist.py`;
2. asks those that have none for a replica. A peer draws the id, stores it, and offers it;
3. describes the replicas to `membership/reconfiguration.py`, which says which change is next;
4. makes that change once the replicas that it relies on have confirmed that they are alive.

Nothing of this is stored. A new leader looks at the configuration and goes on from there. It
counts a replica's silence from when gossip or another replica saw its peer go down, so a change of
the leader delays no replacement. But a replica that answers the new leader is never replaced.
"""

from collections.abc import Iterable

import msgspec

from protocols.machine import Instant
from protocols.partitions.membership.placement import (
    Placement,
    Site,
    Situation,
    place,
)
from protocols.partitions.membership.reconfiguration import Replicas, next_configuration
from protocols.partitions.membership.shortlist import shortlist
from protocols.partitions.messages import Announcement, ReplicaOffered, ReplicaWanted
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.routes import Route, peer_of
from protocols.partitions.storage.layout import Founding
from protocols.raft.configuration import Configuration
from protocols.raft.quorum import is_quorum
from protocols.raft.replica import Replica

REQUEST_ELECTIONS = 2
"""A peer that offers no replica within this many election timeouts is passed over for a while."""
PATIENT_ANNOUNCEMENTS = 2
"""A peer that answers none of this many announcements is taken to have no store. A peer is also
passed over for this long."""


class Request(msgspec.Struct):
    """A request for a replica, and the replica once it has been offered."""

    number: int
    since: Instant
    offered: bytes | None = None


class Plan(msgspec.Struct, frozen=True):
    """A membership change that a step has chosen, and that the next step may make."""

    configuration: Configuration
    chosen_at: Instant


class Replacement:
    """Watches the replicas of a partition for its leader, and changes its configuration.

    Attributes:
        paused_since: The followers that get no entries. They are replaced as silent ones are.
    """

    def __init__(
        self, raft: Replica, founding: Founding, context: ReplicaContext, now: Instant
    ) -> None:
        self._started_at = now
        self._raft = raft
        self._founding = founding
        self._context = context
        self._patience_ns = PATIENT_ANNOUNCEMENTS * context.parameters.announce_ns
        self._watched_since: dict[bytes, Instant] = {}
        self._lost: set[bytes] = set()
        self._requests: dict[bytes, Request] = {}
        self._passed_over_until: dict[bytes, Instant] = {}
        self._plan: Plan | None = None
        self.paused_since: dict[bytes, Instant] = {}
        self._earlier_commit_index = 0
        self._rests_until = self._members_seen = 0

    def note_lost(self, replica: bytes) -> None:
        """Note that a replica is gone for good, so that it is replaced without a delay."""
        if replica in self._raft.followers:
            self._lost.add(replica)

    def note_offer(self, peer: bytes, offer: ReplicaOffered) -> None:
        """Note the answer to a request for a replica."""
        request = self._requests.get(peer)
        if request is not None and request.number == offer.request:
            request.offered = peer + offer.replica

    def pause_withdrawn(self, now: Instant) -> None:
        """Send no entries to peers that have no room, as long as the others can commit alone."""
        raft, troubles = self._raft, self._context.troubles
        full = [each for each in raft.followers if troubles.wants_no_entries(peer_of(each))]
        others = [it for it in raft.followers if it not in full and self._is_dependable(it, now)]
        if not is_quorum(raft.configuration, [raft.id, *others]):
            full = []
        self.paused_since = {each: self.paused_since.get(each, now) for each in full}
        raft.pause(full)

    def _is_dependable(self, follower: bytes, now: Instant) -> bool:
        is_early = now < self._started_at + self._context.parameters.election_ns
        is_up = peer_of(follower) in self._context.members.up
        return is_up and (is_early or self.answers(follower, now))

    def is_healthy(self, replica: bytes, now: Instant) -> bool:
        """Return whether a replica answers, and is sent entries."""
        return replica not in self.paused_since and self.answers(replica, now)

    def answers(self, replica: bytes, now: Instant) -> bool:
        """Return whether a replica has answered within the last election timeout."""
        if replica == self._raft.id:
            return True
        heard = self._raft.followers[replica].last_heard_ns
        is_recent = heard is not None and now - heard < self._context.parameters.election_ns
        return is_recent and replica not in self._lost

    def is_caught_up(self, replica: bytes, now: Instant) -> bool:
        """Return whether a replica is healthy and has what was committed one heartbeat ago."""
        if replica == self._raft.id:
            return True
        match_index = self._raft.followers[replica].match_index
        return self.is_healthy(replica, now) and match_index >= self._earlier_commit_index

    def tick(self, route: Route, now: Instant) -> None:
        """Take the next step towards the wanted replicas, if there is one."""
        raft = self._raft
        if self._may_rest(now):
            self._earlier_commit_index = raft.commit_index
            return
        self._watched_since = {each: self._watched_since.get(each, now) for each in raft.followers}
        self._lost.intersection_update(raft.followers)
        self._passed_over_until = {
            peer: until for peer, until in self._passed_over_until.items() if until > now
        }
        # A learner must have stored the entry that added it: see `StoredReplica.is_listed`.
        self._earlier_commit_index = max(self._earlier_commit_index, route.configuration_index)
        is_steady = not raft.change_pending and raft.transfer_target is None
        may_step = is_steady and self._has_majority(now)
        self._plan = self._step(route, now) if may_step else None
        self._earlier_commit_index = raft.commit_index
        is_changing = raft.change_pending or self._requests or raft.configuration.learners
        is_at_rest = is_steady and not (is_changing or self._plan) and self._are_all_healthy(now)
        self._rests_until = now + self._context.parameters.announce_ns if is_at_rest else 0
        self._members_seen = self._context.members.changes

    def _may_rest(self, now: Instant) -> bool:
        """Return whether the last look found nothing to do, and nothing has happened since."""
        return (
            now < self._rests_until
            and self._members_seen == self._context.members.changes
            and self._are_all_healthy(now)
        )

    def _are_all_healthy(self, now: Instant) -> bool:
        return all(self.is_healthy(follower, now) for follower in self._raft.followers)

    def _step(self, route: Route, now: Instant) -> Plan | None:
        """Make the next change, or return it if it has to wait for answers."""
        for learner in self._raft.configuration.learners:
            if learner not in self._lost and self._has_failed(learner, now):
                self._pass_over(peer_of(learner), now)
        situation = self._situation(self._considered(route, now), now)
        if self._awaits_answers(situation):
            return None
        placement = place(route.partition, self._founding.replication, situation)
        if placement is None:
            return None
        placed = self._placed(placement, situation)
        offered = self._request([p for p in placement.peers if p not in placed], route, now)
        members = self._raft.configuration.members
        healthy = {each for each in members if self.is_healthy(each, now)}
        replicas = Replicas(
            configuration=self._raft.configuration,
            placed=placed,
            offered=offered,
            healthy=healthy,
            caught_up={each for each in healthy if self.is_caught_up(each, now)},
            lost=self._lost,
            barred={each for each in members if not self._may_hold(peer_of(each))},
        )
        wanted = next_configuration(placement, replicas)
        if wanted is None:
            return None
        if next_configuration(placement, replicas.relying_on(self._confirming(wanted))) != wanted:
            return Plan(wanted, now)
        self._raft.change_configuration(wanted.voters, wanted.learners)
        return None

    def _awaits_answers(self, situation: Situation) -> bool:
        """Return whether no move is needed, and a peer that may be an anchor has yet to answer."""
        is_whole = len(situation.healthy) == situation.voters == self._founding.replication
        up, anchors = self._context.members.up, situation.preferences.anchors
        unheard = [site for site in situation.slow if site.peer in up and site.peer in anchors]
        return is_whole and not all(up[site.peer].is_available for site in unheard)

    def _confirming(self, wanted: Configuration) -> set[bytes]:
        """Return this replica, and those that have answered since the last step chose this change.

        A replica counts as healthy for a while after its death. A change of the voters that needs
        it could neither end nor be taken back, and would leave the partition without a leader.
        """
        plan, confirming = self._plan, {self._raft.id}
        if plan is not None and plan.configuration == wanted:
            for follower, progress in self._raft.followers.items():
                if progress.last_heard_ns is not None and progress.last_heard_ns > plan.chosen_at:
                    confirming.add(follower)
        return confirming

    def _placed(self, placement: Placement, situation: Situation) -> dict[bytes, bytes]:
        """Return the replica at each peer of a placement that need not be asked for a new one."""
        configuration = self._raft.configuration
        candidates = {site.peer for site in (*situation.free, *situation.slow)}
        # A lost voter keeps its place for as long as its peer cannot be asked for another.
        voters = [
            each
            for each in configuration.voters
            if each not in self._lost or peer_of(each) not in candidates
        ]
        learners = [each for each in configuration.learners if each not in self._lost]
        # A peer has both only if it has lost the voter, which a new leader may not know yet.
        held = {peer_of(each): each for each in (*voters, *learners)}
        return {peer: held[peer] for peer in placement.peers if peer in held}

    def _may_hold(self, peer: bytes) -> bool:
        members = self._context.members
        return peer not in members.revoked and not members.is_evacuated(peer)

    def _considered(self, route: Route, now: Instant) -> dict[bytes, bool]:
        """Return the members that placement considers, each with whether its answer is awaited."""
        context, members = self._context, self._context.members
        if not members.overlay.forwards:
            since = now - self._patience_ns
            return {
                peer: since < max(it.since, self._started_at) for peer, it in members.up.items()
            }
        configuration, replication = self._raft.configuration, self._founding.replication
        kept = [it for it in configuration.voters if self._may_hold(peer_of(it))]
        is_whole = sum([not self._has_failed(each, now) for each in kept]) >= replication

        def is_awaited(peer: bytes) -> bool:
            return now - self._patience_ns < members.up[peer].asked_at

        def is_usable(peer: bytes) -> bool:
            if members.declines(peer) or not self._may_hold(peer):
                return False
            # Unless a replica is needed, a slow answer is no reason to dial further members.
            is_silent = not (members.up[peer].is_available or is_awaited(peer))
            is_slow = is_silent or peer in self._passed_over_until
            return (is_whole or not is_slow) and context.space.level_at(peer) != "full"

        holders = set(map(peer_of, configuration.members))
        peers = shortlist(route.partition, replication, holders, members, is_usable)
        silent = [peer for peer in members.up if not is_awaited(peer)]
        for peer in dict.fromkeys((*peers, *silent)):
            if peer != context.me and members.ask(peer, now):
                context.outbox.send(peer, Announcement(self._founding, (route,)))
        return {peer: is_awaited(peer) for peer in peers}

    def _situation(self, considered: dict[bytes, bool], now: Instant) -> Situation:
        members, configuration = self._context.members, self._raft.configuration
        voters = [each for each in configuration.voters if not members.is_evacuated(peer_of(each))]
        learners = [
            each
            for each in configuration.learners
            if each not in self._lost and self._may_hold(peer_of(each))
        ]
        failed = {each for each in (*voters, *learners) if self._has_failed(each, now)}
        working = [each for each in voters if each not in failed]
        candidates = self._candidates(considered, now)
        return Situation(
            voters=len(configuration.voters),
            healthy=self._sites(each for each in working if self.is_healthy(each, now)),
            silent=self._sites(each for each in working if not self.is_healthy(each, now)),
            failed=self._sites(each for each in voters if each in failed),
            is_shrinking=len(voters) < len(configuration.voters),
            free=[members.site_of(peer) for peer, is_free in candidates.items() if is_free],
            slow=[members.site_of(peer) for peer, is_free in candidates.items() if not is_free],
            learners=self._sites(each for each in learners if each not in failed),
            failed_learners=self._sites(each for each in learners if each in failed),
            settled=self._settled(considered, now),
            revoked=frozenset([peer for peer in map(peer_of, voters) if peer in members.revoked]),
            preferences=members.preferences(self._founding.replication),
        )

    def _settled(self, considered: Iterable[bytes], now: Instant) -> frozenset[bytes]:
        """Return the peers that may keep or get replicas which are healthy where they are."""
        members, space = self._context.members, self._context.space
        since = now - self._context.parameters.balance_ns
        # A move that has begun goes on. Taking it back would free the space for the same move.
        holders = set(map(peer_of, self._raft.configuration.members))
        with_room = [peer for peer in considered if peer in holders or peer not in space.scarce]
        return frozenset([peer for peer in with_room if members.is_up_since(peer, since)])

    def _sites(self, replicas: Iterable[bytes]) -> list[Site]:
        return [self._context.members.site_of(peer_of(each)) for each in replicas]

    def _candidates(self, considered: dict[bytes, bool], now: Instant) -> dict[bytes, bool]:
        """Return the peers that could get a voter, each with whether it is known to be able to."""
        members, configuration = self._context.members, self._raft.configuration
        peers = {
            peer: members.up[peer].is_available
            and peer not in self._passed_over_until
            and self._context.space.level_at(peer) != "full"
            for peer, is_awaited in considered.items()
            if is_awaited or members.up[peer].is_available
        }
        holding = set(map(peer_of, configuration.members))
        peers = {
            it: able for it, able in peers.items() if it in holding or not members.declines(it)
        }
        for learner in configuration.learners:
            if self.is_healthy(learner, now):
                peers[peer_of(learner)] = True
        voting = {peer_of(each) for each in configuration.voters if each not in self._lost}
        return {
            peer: is_free
            for peer, is_free in peers.items()
            if peer not in voting and self._may_hold(peer)
        }

    def _request(self, peers: list[bytes], route: Route, now: Instant) -> list[bytes]:
        """Ask these peers for replicas. Return the replicas that have been offered."""
        context = self._context
        earlier, self._requests = self._requests, {}
        offered = []
        for peer in peers:
            request = earlier.get(peer) or Request(context.rng.getrandbits(62), now)
            if request.offered is not None:
                offered.append(request.offered)
                continue
            self._requests[peer] = request
            context.outbox.send(peer, ReplicaWanted(self._founding, route, request.number))
            if now - request.since > REQUEST_ELECTIONS * context.parameters.election_ns:
                self._pass_over(peer, now)
        return offered

    def _pass_over(self, peer: bytes, now: Instant) -> None:
        self._passed_over_until[peer] = now + self._patience_ns

    def _has_failed(self, replica: bytes, now: Instant) -> bool:
        if replica == self._raft.id:
            return False
        if replica in self._lost or peer_of(replica) in self._context.members.revoked:
            return True
        heard = self.paused_since.get(replica, self._raft.followers[replica].last_heard_ns)
        parameters = self._context.parameters
        if heard is None:
            heard = self._watched_since[replica]
            if now - heard >= parameters.election_ns:  # It has had time to answer this leader.
                heard = min(heard, self._context.members.down_since(peer_of(replica)))
        return now - heard >= parameters.replace_ns

    def _has_majority(self, now: Instant) -> bool:
        voters = self._raft.configuration.voters
        return 2 * sum([self.is_healthy(voter, now) for voter in voters]) > len(voters)
