"""What a replica does for as long as it is the leader of one term."""

from protocols.machine import Instant
from protocols.partitions.events import LeadershipEnded, LeadershipStarted
from protocols.partitions.membership.placement import leader_order
from protocols.partitions.replica.commits import Commits
from protocols.partitions.replica.repair import Repair
from protocols.partitions.replica.replacement import Replacement
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.snapshots import SnapshotSender
from protocols.partitions.replica.standing import Standing
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.reports import ReplicaReport, Report
from protocols.partitions.routes import Route, peer_of
from protocols.partitions.storage.layout import Founding
from protocols.raft.configuration import Configuration
from protocols.raft.replica import Replica, Role
from protocols.signals import OUTVOTING_CLOCKS


class Leadership:
    """A leader's duties. It serves once it has applied an entry of its term, and knows the date.

    Attributes:
        commits: None until it serves.
        route: What it announces, or None until it serves.
    """

    def __init__(
        self,
        stored: StoredReplica,
        standing: Standing,
        raft: Replica,
        founding: Founding,
        context: ReplicaContext,
        now: Instant,
        predecessor: bytes | None,
    ) -> None:
        """`predecessor` is the last other leader that this replica has known."""
        self._record = stored.record
        self._raft = raft
        self._count = founding.partitions
        self._context = context
        self.term = raft.term
        self.snapshots = SnapshotSender(stored, raft, context)
        self.replacement = Replacement(raft, founding, context, now)
        self.replacement.pause_withdrawn(now)
        self.repair = Repair(
            stored.record.partition, standing, raft, self.snapshots, self.replacement, context, now
        )
        self.comparison = self.repair.comparison
        self.commits: Commits | None = None
        self.route: Route | None = None
        self._announced = Configuration()
        self._balance_at = now + context.parameters.balance_ns
        self._chosen: tuple[object, list[bytes]] | None = None
        """What the suitable voters were last worked out from, and the result."""
        me = context.members.up.get(context.me)
        self._hurries_until = (now if me is None else me.since) + context.parameters.starting_ns
        self._predecessor = predecessor
        self._stays_at = -1
        """The count of the members' changes at which it last saw no reason to hurry."""
        self._voter_changes = context.members.voter_changes

    def advance(self, now: Instant) -> None:
        """Report what Raft has committed and applied since the last call."""
        raft, record = self._raft, self._record
        if now >= self._hurries_until:
            self._predecessor = None  # It may have left the mesh, and matters no more.
        elif self._stays_at != self._context.members.changes:
            self._hurry(now)
        if self.commits is None:
            if raft.applied_index < raft.term_start_index:
                return
            has_witnesses = len(raft.configuration.voters) >= OUTVOTING_CLOCKS
            if has_witnesses and not self._context.members.clocks.is_confirmed:
                return
            self.commits = Commits(record.partition, raft, record.rows_space, self._context)
            started = LeadershipStarted(record.partition, record.generation, self.term, self._count)
            self._context.outbox.emit(started)
        self.commits.report()
        configuration = raft.committed_configuration
        if configuration != self._announced:
            self._announced = configuration
            voters = [each for each in configuration.members if configuration.is_voter(each)]
            self.route = Route(
                record.partition,
                record.generation,
                self.term,
                raft.id,
                raft.commit_index,
                tuple(voters),
                tuple([each for each in configuration.learners if each not in voters]),
            )

    def tick(self, now: Instant, is_stopping: bool) -> None:
        """Send heartbeats, and look after snapshots, replicas and the balance of leaders."""
        if self._context.troubles.withdrawn or self.replacement.paused_since:
            self.replacement.pause_withdrawn(now)
        self._raft.heartbeat(now, self._context.lateness.slack_ns)
        if self._raft.role is not Role.LEADER:
            return  # Its check of the quorum was due too, and has failed.
        self._raft.check_quorum_early(now, self._context.parameters.heartbeat_ns)
        self.snapshots.tick(now)
        self.repair.tick(now)
        if self._voter_changes != self._context.members.voter_changes:
            self._voter_changes = self._context.members.voter_changes
            if self._raft.id in self._suitable():  # The plan changes while replicas are moving.
                self._balance_at = now + self._context.parameters.balance_ns
        clocks = self._context.members.clocks
        if is_stopping or (clocks.is_disputed and self.route is None):
            self.hand_over(now)
        elif self.route is not None:
            if better := self.repair.better_than(self._raft.id):
                self.hand_over(now, among=better)
            elif (
                self._context.me in clocks.wrong or self._context.me in self._context.members.unfit
            ):
                voters = self._raft.configuration.voters
                self.hand_over(now, among=[each for each in voters if self._may_succeed(each, now)])
            elif now >= self._balance_at and not self._context.lateness.slack_ns:
                self._give_way(now, up_since=now - self._context.parameters.balance_ns)
            self.replacement.tick(self.route, now)

    def hand_over(self, now: Instant, among: list[bytes] | None = None) -> None:
        """Transfer leadership to the best voter that can take it."""
        raft, members = self._raft, self._context.members
        if raft.transfer_target is not None:
            return
        order = leader_order(self._record.partition, raft.configuration.voters)
        able = [
            voter
            for voter in dict.fromkeys((*self._suitable(), *order))
            if voter != raft.id
            and (among is None or voter in among)
            and peer_of(voter) in members.up
            and self.replacement.is_healthy(voter, now)
        ]
        current = [voter for voter in able if self.replacement.is_caught_up(voter, now)]
        if able:
            self._transfer(now, (current or able)[0])

    def healthy_replicas(self, now: Instant) -> list[bytes]:
        """Return this replica and the followers that answer."""
        replicas = (self._raft.id, *self._raft.followers)
        return [each for each in replicas if self.replacement.is_healthy(each, now)]

    def report(self, now: Instant) -> Report:
        """Describe the partition for an operator. The leader must be serving."""
        assert self.route is not None
        raft, compared = self._raft, self.comparison.last
        checksums = dict(compared.checksums)
        matched = {replica: progress.match_index for replica, progress in raft.followers.items()}
        matched[raft.id] = raft.commit_index
        replicas = [
            ReplicaReport(
                replica,
                max(0, raft.commit_index - matched.get(replica, 0)),
                replica in matched and self.replacement.answers(replica, now),
                checksums.get(replica, b""),
            )
            for replica in self.route.replicas
        ]
        return Report(self.route, raft.commit_index, compared.index, tuple(replicas))

    def needed_index(self, now: Instant) -> int:
        """Return the index after which a follower that is catching up needs the log."""
        raft, streams = self._raft, self.snapshots.streams
        needed = raft.last_index
        for follower, progress in raft.followers.items():
            if follower in streams:
                if not streams[follower].is_held:
                    needed = min(needed, streams[follower].index)
            elif self.replacement.is_healthy(follower, now):
                needed = min(needed, progress.match_index or progress.next_index - 1)
        return needed

    def end(self) -> None:
        """Tell those who wait that this leadership is over."""
        self.comparison.end()
        if self.commits is not None:
            ended = LeadershipEnded(self._record.partition, self.commits.proposed)
            self._context.outbox.emit(ended)

    def _suitable(self) -> list[bytes]:
        """Return the voters that should lead. Each heartbeat asks, but they seldom change."""
        context, voters = self._context, self._raft.configuration.voters
        basis = voters, context.members.changes, context.round_trips.changes
        if self._chosen is None or self._chosen[0] != basis:
            partition, me = self._record.partition, self._raft.id
            self._chosen = basis, context.suitable_leaders(partition, self._count, voters, me)
        return self._chosen[1]

    def _may_succeed(self, voter: bytes, now: Instant) -> bool:
        """Return whether another voter could lead at once, and would not have to give it up."""
        members = self._context.members
        return (
            voter != self._raft.id
            and not self.repair.better_than(voter)
            and peer_of(voter) not in members.clocks.wrong
            and members.is_fit_to_succeed(peer_of(voter), self._context.me)
            and not members.is_evacuated(peer_of(voter))
            and self.replacement.is_caught_up(voter, now)
        )

    def _hurry(self, now: Instant) -> None:
        """Give way without the usual delay, because this peer has only just started."""
        # A preferred voter that has just given up the leadership is stopping, or has failed.
        if self._suitable()[0] in (self._raft.id, self._predecessor):
            self._stays_at = self._context.members.changes
        elif self._raft.transfer_target is None:
            self._give_way(now, up_since=now)

    def _give_way(self, now: Instant, up_since: Instant) -> None:
        """Give way to the voter that should lead, or to any suitable one if this one is not."""
        raft, members = self._raft, self._context.members
        if raft.change_pending or self.snapshots.streams:
            return
        suitable = self._suitable()
        for voter in suitable[:1] if raft.id in suitable else suitable:
            if self._may_succeed(voter, now) and members.is_up_since(peer_of(voter), up_since):
                self._balance_at = now + self._context.parameters.balance_ns
                self._hurries_until = 0
                self._transfer(now, voter)
                return

    def _transfer(self, now: Instant, successor: bytes) -> None:
        if self.commits is not None:
            self.commits.propose(now)  # Raft takes no more once the transfer has begun.
        self._raft.transfer_leadership(now, successor)
