"""How a leader moves its partition's replicas to where `placement.py` wants them.

A replica is always added before another is removed:

1. The leader asks a peer for a replica. The peer draws the id, stores it, and offers it.
2. The leader adds the replica as a learner, which receives a snapshot and the log.
3. When all newcomers have caught up, one joint change gives them their votes and removes the old
   voters.

Nothing of this is stored. A new leader looks at the configuration and goes on from there.
"""

import msgspec

from protocols.machine import Instant
from protocols.partitions.layout import Founding
from protocols.partitions.messages import ReplicaOffered, ReplicaWanted
from protocols.partitions.parameters import REPLICAS_LIMIT
from protocols.partitions.placement import Site, Situation, choose, place_voters
from protocols.partitions.routes import Route, peer_of
from protocols.partitions.surroundings import Surroundings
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


class Replacement:
    """Watches the replicas of a partition for its leader, and changes its configuration."""

    def __init__(
        self, raft: Replica, founding: Founding, surroundings: Surroundings, now: Instant
    ) -> None:
        self._started_at = now
        self._raft = raft
        self._founding = founding
        self._surroundings = surroundings
        self._patience_ns = PATIENT_ANNOUNCEMENTS * surroundings.parameters.announce_ns
        self._watched_since: dict[bytes, Instant] = {}
        self._lost: set[bytes] = set()
        self._requests: dict[bytes, Request] = {}
        self._passed_over_until: dict[bytes, Instant] = {}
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

    def is_healthy(self, replica: bytes, now: Instant) -> bool:
        """Return whether a replica has answered within the last election timeout."""
        if replica == self._raft.id:
            return True
        heard = self._raft.followers[replica].last_heard_ns
        is_recent = heard is not None and now - heard < self._surroundings.parameters.election_ns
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
        if is_steady and self._has_majority(raft.configuration.voters, now):
            self._step(route, now)
        self._earlier_commit_index = raft.commit_index
        is_changing = raft.change_pending or self._requests or raft.configuration.learners
        is_at_rest = is_steady and not is_changing and self._are_all_healthy(now)
        self._rests_until = now + self._surroundings.parameters.announce_ns if is_at_rest else 0
        self._members_seen = self._surroundings.members.changes

    def _may_rest(self, now: Instant) -> bool:
        """Return whether the last look found nothing to do, and nothing has happened since."""
        return (
            now < self._rests_until
            and self._members_seen == self._surroundings.members.changes
            and self._are_all_healthy(now)
        )

    def _are_all_healthy(self, now: Instant) -> bool:
        return all(self.is_healthy(follower, now) for follower in self._raft.followers)

    def _step(self, route: Route, now: Instant) -> None:
        configuration = self._raft.configuration
        situation = self._situation(now)
        sites = place_voters(route.partition, self._founding.replication, situation)
        if not sites:
            return
        voting = [site.peer for site in sites]
        wanted = voting + (self._standby(route, sites, situation, now) if len(sites) == 1 else [])
        # A peer that lost its voter may have a new learner as well. That one takes its place.
        held = {peer_of(each): each for each in configuration.voters}
        held |= {peer_of(each): each for each in configuration.learners if each not in self._lost}
        candidates = {site.peer for site in (*situation.free, *situation.slow)}
        for peer, replica in list(held.items()):
            if replica in self._lost and peer in candidates:
                del held[peer]
        offered = self._request([peer for peer in wanted if peer not in held], route, now)
        needed = [held[peer] for peer in wanted if peer in held]
        newcomers = [each for each in needed if each not in configuration.voters]
        has_successors = len(needed) == len(wanted) > 1 and all(
            self.is_caught_up(each, now) for each in newcomers
        )
        # A learner that is not wanted any more may hold the only second copy, or be wanted again.
        others = [each for each in configuration.learners if each not in newcomers]
        kept = [] if has_successors else others
        if len(wanted) == 1:
            # No successor will come. A learner on the voter's own disk is no second copy.
            kept = [e for e in kept if self._may_hold(peer_of(e)) and peer_of(e) not in voting]
        learners = [*newcomers, *offered, *kept][: REPLICAS_LIMIT - len(configuration.voters)]
        if set(learners) != set(configuration.learners):
            self._raft.change_configuration(configuration.voters, set(learners))
        elif all(peer in held for peer in voting):
            voters = sorted(held[peer] for peer in voting)
            is_ready = all(self.is_caught_up(each, now) for each in voters if each in newcomers)
            if len(voters) == 1 < len(wanted):
                # The voters that leave must not take the only other copies with them. They stay
                # as learners until the standby has everything that was committed with their help.
                kept = [e for e in configuration.voters if e not in needed and e not in self._lost]
                is_ready = has_successors and all(self.is_caught_up(e, now) for e in needed)
            is_change = voters != list(configuration.voters)
            if is_change and is_ready and self._has_majority(voters, now):
                standby = [each for each in (*needed, *kept) if each not in voters]
                self._raft.change_configuration(voters, standby)

    def _may_hold(self, peer: bytes) -> bool:
        members = self._surroundings.members
        return peer not in members.revoked and not members.is_evacuated(peer)

    def _situation(self, now: Instant) -> Situation:
        members, configuration = self._surroundings.members, self._raft.configuration
        healthy: list[Site] = []
        silent: list[Site] = []
        failed: list[Site] = []
        for voter in configuration.voters:
            if not members.is_evacuated(peer_of(voter)):
                group = healthy if self.is_healthy(voter, now) else silent
                group = failed if self._has_failed(voter, now) else group
                group.append(members.site_of(peer_of(voter)))
        # Whether each peer that may have a store is known to have one.
        peers = {
            peer: member.is_available
            for peer, member in members.up.items()
            if member.is_available or now < max(member.since, self._started_at) + self._patience_ns
        }
        for learner in configuration.learners:
            if learner not in self._lost and self._has_failed(learner, now):
                self._pass_over(peer_of(learner), now)
        for peer in self._passed_over_until.keys() & peers.keys():
            peers[peer] = False
        for learner in configuration.learners:
            if self.is_healthy(learner, now):
                peers[peer_of(learner)] = True
        voting = {peer_of(each) for each in configuration.voters if each not in self._lost}
        peers = {
            peer: is_free
            for peer, is_free in peers.items()
            if peer not in voting and self._may_hold(peer)
        }
        since = now - self._surroundings.parameters.balance_ns
        return Situation(
            voters=len(configuration.voters),
            healthy=healthy,
            silent=silent,
            failed=failed,
            is_shrinking=len(healthy) + len(silent) + len(failed) < len(configuration.voters),
            free=[members.site_of(peer) for peer, is_free in peers.items() if is_free],
            slow=[members.site_of(peer) for peer, is_free in peers.items() if not is_free],
            settled=frozenset([peer for peer in members.up if members.is_up_since(peer, since)]),
        )

    def _standby(
        self, route: Route, voter: list[Site], situation: Situation, now: Instant
    ) -> list[bytes]:
        """Return the peer that should keep a learner beside a sole voter, if there is one."""
        members = self._surroundings.members
        learners = [
            each
            for each in self._raft.configuration.learners
            if each not in self._lost and self._may_hold(peer_of(each))
        ]
        kept = [members.site_of(peer_of(each)) for each in learners]
        working = [
            site
            for site, each in zip(kept, learners, strict=True)
            if not self._has_failed(each, now)
        ]
        chosen = voter
        for sites in (working, situation.healthy, situation.silent, situation.free, kept):
            chosen = choose(route.partition, 2, sites, chosen)
        # A voter that is down may return. Until it does, or is removed, the vote stays shared.
        down = [site for site in situation.failed if self._may_hold(site.peer)]
        for sites in (situation.slow, down):
            chosen = choose(route.partition, 2, sites, chosen)
        return [site.peer for site in chosen[1:]]

    def _request(self, peers: list[bytes], route: Route, now: Instant) -> list[bytes]:
        """Ask these peers for replicas. Return the replicas that have been offered."""
        surroundings = self._surroundings
        earlier, self._requests = self._requests, {}
        offered = []
        for peer in peers:
            request = earlier.get(peer) or Request(surroundings.rng.getrandbits(62), now)
            if request.offered is not None:
                offered.append(request.offered)
                continue
            self._requests[peer] = request
            surroundings.outbox.send(peer, ReplicaWanted(self._founding, route, request.number))
            if now - request.since > REQUEST_ELECTIONS * surroundings.parameters.election_ns:
                self._pass_over(peer, now)
        return offered

    def _pass_over(self, peer: bytes, now: Instant) -> None:
        self._passed_over_until[peer] = now + self._patience_ns

    def _has_failed(self, replica: bytes, now: Instant) -> bool:
        if replica == self._raft.id:
            return False
        if replica in self._lost or peer_of(replica) in self._surroundings.members.revoked:
            return True
        heard = self._raft.followers[replica].last_heard_ns
        since = self._watched_since[replica] if heard is None else heard
        return now - since >= self._surroundings.parameters.replace_ns

    def _has_majority(self, voters: list[bytes] | tuple[bytes, ...], now: Instant) -> bool:
        return 2 * sum([self.is_healthy(voter, now) for voter in voters]) > len(voters)
