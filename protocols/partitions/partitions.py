"""The partitions of one peer, as one `protocols.machine.Machine`; see docs/design/replication.md.

The machine takes commands and messages to the replica that they concern, keeps the routes, and
gives all replicas one heartbeat. It persists no journal records: all its state is in the store.

In a small mesh, a leader repeats its routes to all members. In one that forwards, they spread in
its bulletin (`bulletins.py`), which each peer reads again whenever a repeat would have been due.

It relies on its peer to withhold `messages.FROM_REPLICAS` unless their sender may hold replicas.
"""

import contextlib
import math
import random
from collections.abc import Container, Iterable, Sequence
from collections.abc import Set as AbstractSet

import msgspec

from protocols.effects import Effect
from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant, Now, until_next_tick
from protocols.neighbours import NO_FORWARDING, Overlay
from protocols.partitions import commands, messages
from protocols.partitions.bulletins import NOTHING, Bulletins
from protocols.partitions.evacuation import Evacuations
from protocols.partitions.events import (
    LeaderReported,
    PartitionRecovered,
    ReplicasSurveyed,
    RouteChanged,
)
from protocols.partitions.membership.departure import (
    Departure,
    Holders,
    awaited_by,
    departure_of,
    holders_of,
    needing,
)
from protocols.partitions.membership.lost_majority import Condition, HeldReplica
from protocols.partitions.membership.members import Members, Rights, all_have_right
from protocols.partitions.parameters import (
    DEFAULT_PARTITIONS,
    REPLICATION_FACTORS,
    PartitionParameters,
)
from protocols.partitions.recovery.founding_choice import FoundingChoice
from protocols.partitions.recovery.restored_copy import RestoredCopy
from protocols.partitions.replica.commits import Commits
from protocols.partitions.replica.disk_speed import SLOW_NS, DiskSpeed
from protocols.partitions.replica.leadership import Leadership
from protocols.partitions.replica.local_replicas import LocalReplicas
from protocols.partitions.replica.replacement import PATIENT_ANNOUNCEMENTS
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.running_replica import RunningReplica
from protocols.partitions.replica.status import ReplicaStatus, held_replica, status_of
from protocols.partitions.reports import Report
from protocols.partitions.routes import Generation, Route, nonce_of, peer_of, peers_of
from protocols.partitions.storage.layout import (
    DIGEST_BYTES,
    FOUNDING_KEY,
    PEER_SPACE,
    Founding,
    read_founding,
)
from protocols.partitions.storage.leader_rows import LeaderRows
from protocols.partitions.storage.store import Change, ChangeRows, ChecksumComputed, Store, Written
from protocols.partitions.tenure import Tenure
from protocols.signals import (
    LEFT,
    ClocksJudged,
    CredentialRenewed,
    DamageMet,
    MemberDown,
    MemberUp,
    NeighboursChanged,
    ReplicaPeers,
    TasksKept,
    TroubleNoted,
)
from protocols.wire import encode

EVACUATION_ELECTIONS = 3
"""A leader forgets an evacuation that has not been repeated for this many election timeouts."""
LEADER_WAIT_NS = 300 * SECOND_NS
"""How long a retired or lost replica counts as catching up while its partition has no leader."""

EAGER_REPEATS, BYSTANDER_REPEATS = 3, 24
"""A bystander gets the first few repeats of an announcement, and then one in so many."""
UNHEARD_NS = 10 * SECOND_NS
"""For this long after a member has come up, its bulletin may still be on its way."""
ANSWERS_PER_REPEAT = 16
"""At most about this many peers answer a repeated announcement, however large the mesh is."""


def _holds_any(peer: bytes, routes: Iterable[Route]) -> bool:
    return any(peer_of(replica) == peer for route in routes for replica in route.replicas)


class Partitions:
    """The replicas that this peer holds, and what it knows of all partitions."""

    def __init__(
        self,
        keyring: Keyring,
        parameters: PartitionParameters,
        store: Store,
        rng: random.Random,
        revoked: Container[bytes] = (),
        rights: Rights = all_have_right,
        overlay: Overlay = NO_FORWARDING,
    ) -> None:
        """Take the peer's key, its store, and views of who is revoked and who may hold replicas."""
        self._me = me = keyring.peer
        self._overlay = overlay
        self._parameters = parameters
        self._members = Members(revoked, rights, overlay)
        self._context = ReplicaContext.of(me, parameters, store, rng, self._members)
        self._outbox = self._context.outbox
        self.space = self._context.space
        self.troubles = self._context.troubles
        self._speed = DiskSpeed(self.troubles, self._context.writes)
        self._evacuations = Evacuations(self._context)
        self._bulletins = Bulletins(keyring, self._members, self._outbox, self._repeat_ns)
        self._tenure = Tenure(self._context.writes)
        self._members_seen = 0
        self._replicas: LocalReplicas | None = None
        """None until this peer knows the founding."""
        self._restored_copy = RestoredCopy(self._context)
        self._following = FoundingChoice()
        self._separate: set[bytes] = set()
        """The members that have announced another founding than this peer's."""
        self._routes: dict[int, Route] = {}
        self._led_until: dict[int, Instant] = {}
        """When the next announcement of each partition is overdue."""
        self._tick_at = self._announce_at = 0
        self._repeats = 0
        """How often the announcement has been repeated since it, or who needs it, last changed."""
        self._answers: dict[bytes, tuple[messages.Available, int, Instant]] = {}
        """The answer for each leader that is up, and for how many announcements it has held."""
        self._is_stopping = self._keeps_tasks = False
        self._announcements = 0
        """How often an announcement has been due since the start."""

    # Queries.

    @property
    def count(self) -> int:
        """How many partitions the mesh has, or 0 if this peer has not heard of them yet."""
        return 0 if self._replicas is None else self._replicas.founding.partitions

    @property
    def replication(self) -> int:
        """How many voters a partition has if there are enough peers, or 0 if that is unknown."""
        return 0 if self._replicas is None else self._replicas.founding.replication

    def majority(self) -> int:
        """Return how many replicas a commit needs if there are enough peers, or 1 if unknown."""
        return self.replication // 2 + 1

    @property
    def members_up(self) -> AbstractSet[bytes]:
        """The peers that gossip reports as up, this one included."""
        return self._members.up.keys()

    @property
    def separate_members(self) -> AbstractSet[bytes]:
        """The members whose partitions were founded separately, so that the mesh is split."""
        return self._separate

    @property
    def has_proposals(self) -> bool:
        """Whether `ProposeCommits` has anything to do."""
        return self._replicas is not None and self._replicas.propose_at != NEVER

    def lacks_right(self, peer: bytes) -> bool:
        """Return whether a peer's credential is known to forbid it to hold replicas."""
        return self._members.lacks_right(peer)

    def declines(self, peer: bytes) -> bool:
        """Return whether a peer is to get no new replica, because nobody can dial it."""
        return self._members.declines(peer)

    def preferred_leader(self, route: Route) -> bytes:
        """Return the voter that should lead a partition, as far as this peer can tell."""
        suitable = self._context.suitable_leaders(
            route.partition, self.count, route.voters, route.leader
        )
        return suitable[0] if suitable else route.leader

    def require_right(self) -> None:
        """Check that this peer may move and recover replicas.

        Raises:
            Refused: It may not hold replicas, so the other peers would ignore it.
        """
        if self.lacks_right(self._me):
            raise Refused(
                "NotAllowed",
                "this peer may not hold replicas, so it cannot move or recover them either; run "
                "the command at a peer that may",
            )

    def departure(self, peer: bytes, silent: AbstractSet[bytes] = frozenset()) -> Departure:
        """Return what it would cost if a peer left for good. `silent` peers count as down."""
        partitions = self._holders()
        if peer == self._me:  # This peer knows that it holds no replica of an unknown partition.
            partitions = [each for each in partitions if each.voters]
        return departure_of(peer, partitions, self._members, silent)

    def awaited_by(self, peer: bytes) -> list[bytes]:
        """Return the peers that are down, and that a peer's evacuation needs for a second copy."""
        return awaited_by(peer, self._holders(), self._members)

    def is_listed(self, peer: bytes) -> bool:
        """Return whether the latest route of any partition names a replica at a peer."""
        return any(peer in map(peer_of, route.replicas) for route in self._routes.values())

    def is_only_holder(self) -> bool:
        """Return whether this peer holds every partition, and no other peer has a replica."""
        return all(each.peers == {self._me} for each in self._holders())

    def is_leader(self) -> bool:
        """Return whether the latest route of any partition names this peer as its leader."""
        return any(peer_of(route.leader) == self._me for route in self._routes.values())

    def is_sole_voter(self) -> bool:
        """Return whether this peer is the only voter of every partition."""
        routes = map(self.route, range(self.count))
        return self.count > 0 and all(
            it is not None and [*map(peer_of, it.voters)] == [self._me] for it in routes
        )

    def needing(
        self, peers: AbstractSet[bytes], silent: AbstractSet[bytes] = frozenset()
    ) -> list[int]:
        """Return the partitions that need these peers for a majority, if `silent` ones are down."""
        return needing(peers, self._holders(), self._members, silent)

    def keepers(self, now: Instant) -> set[bytes]:
        """Return the members whose bulletins say that they keep tasks, or may not have come yet."""
        found = {peer for peer, bulletin in self._bulletins.of_members() if bulletin.keeps_tasks}
        found.update([peer for peer, it in self._members.up.items() if now < it.since + UNHEARD_NS])
        return found

    def await_clocks(self) -> None:
        """Serve no partition of several voters until `ClocksJudged` confirms this peer's date."""
        self._members.clocks = ClocksJudged(is_confirmed=False)

    def timekeepers(self) -> list[ReplicaPeers]:
        """Return who holds the partitions that have a replica here, or else any one partition."""
        running = () if self._replicas is None else self._replicas.running.values()
        groups = [(it.raft.configuration.voters, it.raft.configuration.members) for it in running]
        groups = [group for group in groups if group[0]]
        if not groups and (route := self._timekeeping_route()) is not None:
            groups = [(route.voters, route.replicas)]
        found = [
            ReplicaPeers(
                tuple(sorted(map(peer_of, voters))),
                tuple(sorted(peer_of(each) for each in members if each not in voters)),
            )
            for voters, members in groups
        ]
        return list(dict.fromkeys(found))

    def _timekeeping_route(self) -> Route | None:
        """Return the partition whose clocks this peer reads if it has no replica.

        In a large mesh, the peers share out the partitions by their ids. Each waits for the route
        of its own for a while, or all would ask the voters of the first one to elect a leader.
        """
        routes = self._routes
        if not routes or not self._overlay.forwards:
            return next(iter(routes.values()), None)
        own = int.from_bytes(self._me) % self.count
        is_patient = self._announcements <= PATIENT_ANNOUNCEMENTS or self._overlay.patience_ns
        if own in routes or is_patient:
            return routes.get(own)
        return routes[sorted(routes)[own % len(routes)]]

    def route(self, partition: int) -> Route | None:
        """Return the latest route of a partition that this peer has heard."""
        return self._routes.get(partition)

    def rows(self, partition: int) -> LeaderRows:
        """Return the rows of a partition that this peer leads.

        Raises:
            Refused: It does not lead that partition.
        """
        return self._serving(partition)[1].rows

    def standby_has(self, partition: int, keys: AbstractSet[bytes]) -> bool | None:
        """Return whether this peer's replica has one of these rows, or None if it cannot tell.

        It can tell only if it shows a single voter. Its log then has everything that was committed
        before the partition shrank to that voter.
        """
        running = None if self._replicas is None else self._replicas.running.get(partition)
        if running is None:
            return None
        configuration = running.stored.configuration
        has_one_voter = len(configuration.voters) == 1 and not configuration.is_joint
        return running.stored.has_rows(keys) if has_one_voter else None

    def status(self) -> list[ReplicaStatus]:
        """Describe the replicas at this peer."""
        if self._replicas is None:
            return []
        rafts = {each.raft.id: each.raft for each in self._replicas.running.values()}
        found = [status_of(each, rafts.get(key)) for key, each in self._replicas.stored.items()]
        return sorted(found, key=lambda status: status.partition)

    def catching_up(self, now: Instant) -> list[int]:
        """Return the partitions whose replica here is being replaced, or lags since the restart.

        Only a leader can end either, so a partition that stays without one is left out.
        """
        if self.lacks_right(self._me):
            return []
        return [each for each in range(self.count) if self._is_catching_up(each, now)]

    def _is_catching_up(self, partition: int, now: Instant) -> bool:
        replicas, route = self._known(), self._routes.get(partition)
        running = replicas.running.get(partition)
        if route is None:
            records = [stored.record for stored in replicas.stored.values()]
            is_missing = any(each.is_retired for each in records if each.partition == partition)
        else:
            # A route lists the old replica until the new one has caught up and taken its place.
            listed = [each for each in route.replicas if peer_of(each) == self._me]
            is_missing = any(running is None or each != running.raft.id for each in listed)
        if is_missing:
            return now < self._led_until.get(partition, now) + LEADER_WAIT_NS
        is_behind = running is not None and running.is_catching_up
        return is_behind and replicas.has_leader(partition, now)

    # The machine.

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Read the store. There are no records."""
        founding = read_founding(self._context.store)
        self._tenure.restore(self._context.store)
        if founding is not None:
            self._replicas = LocalReplicas(founding, self._context, now.monotonic_ns)
            overdue_at = self._overdue_at(now.monotonic_ns)
            self._led_until = dict.fromkeys(range(founding.partitions), overdue_at)
            self._retire_without_right()

    def snapshot(self) -> tuple[msgspec.Struct, ...]:
        """Return no records, because the journal holds nothing of the partitions."""
        return ()

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Take a command, an answer of the store, or news from gossip.

        Raises:
            Refused: The command is refused, and nothing has changed.
        """
        at = now.monotonic_ns
        match command:
            case commands.Commit():
                commits = self._serving(command.partition)[1]
                commits.add(command)
                if commits.can_propose(at) and not self._context.writes.is_writing:
                    self._known().propose_soon(command.partition, at)
                else:  # The write or the earlier commits end in another step, which looks again.
                    self._known().touch(command.partition)
                return ()
            case commands.ProposeCommits():
                return self._end_step(at, should_propose=True)
            case Written():
                self._context.writes.end()
                self._known().written(at)
                if command.sync_ns > SLOW_NS or (command.sync_ns and self._speed.probe_at != NEVER):
                    self._speed.synced(command.sync_ns, at)
            case ChecksumComputed():
                for replica in self._known().running.values():
                    replica.checksum_computed(command.request, command.digest)
            case commands.SpaceMeasured():
                self._on_measured(command, at)
                self._publish(now)
            case TroubleNoted():
                self.troubles.note(command.kind, command.detail, at)
                self.troubles.review(self._routes.values(), at)
                self._publish(now)
            case TasksKept():
                self._keeps_tasks = True
                self._publish(now)
            case DamageMet():
                self._find_damage(at)
            case MemberUp():
                self._on_member_up(command, now)
            case NeighboursChanged():
                self._bulletins.neighbours_added(command.added, at)
            case ClocksJudged():
                if self._me in command.wrong and self._me not in self._members.clocks.wrong:
                    self._tenure.note_date_corrected()
                self._members.clocks = command
                self._touch_all()
            case CredentialRenewed():
                self._members.note_renewed()
                self._retire_without_right()
            case MemberDown():
                self._members.note_down(command.peer, at, at + self._parameters.replace_ns)
                self._bulletins.drop(command.peer)
                self.space.forget(command.peer)
                self.troubles.forget(command.peer, at)
                self._separate.discard(command.peer)
                self._answers.pop(command.peer, None)
                self._following.note_down(command.peer)
                self._stop_streaming_to(command.peer)
                if command.has_ended or command.reason == LEFT:
                    self._forget_leaders_at(command.peer, at)
            case _:
                self._on_operator(command, now)
        return self._end_step(at)

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Take a message from another peer. `author` is `link`, also for a bulletin."""
        at = now.monotonic_ns
        match message:
            case messages.RaftMessages():
                for envelope in message.envelopes:
                    replica = self._addressed(link, envelope.partition, envelope.receiver, at)
                    if replica is not None:
                        replica.receive(link + envelope.sender, envelope.message, at)
                return self._end_step(at, expects_more=True)
            case messages.SnapshotChunk() | messages.ChunkQuery():
                replica = self._addressed(link, message.partition, message.receiver, at)
                if replica is not None:
                    replica.take_chunk(link + message.sender, message, at)
            case messages.ReplicaFaulty() | messages.Verdict():
                replica = self._addressed(link, message.partition, message.receiver, at)
                if replica is not None:
                    replica.take_finding(link + message.sender, message)
            case messages.Announcement():
                self._on_announcement(link, message, now)
            case messages.Available():
                self._separate.discard(link)
                self._note_available(link, message)
            case messages.SignedBulletin():
                if (bulletin := self._bulletins.take(link, message, at)) is not None:
                    self._read(message.edition.author, bulletin, now)
            case messages.BulletinDigest():
                self._bulletins.compare(link, message, at)
            case messages.BulletinList():
                self._bulletins.repair(link, message, at)
            case messages.Absences():
                self._on_absences(link, message, at)
            case messages.EchoWanted():
                self._context.round_trips.asked(link, message)
            case messages.Echo():
                self._context.round_trips.answered(link, message, at)
            case messages.SpaceReport():
                self.space.reported(link, message.use, at)
            case messages.TroubleReport():
                self.troubles.reported(link, message, at)
            case messages.ReplicaWanted():
                self._on_replica_wanted(link, message, now)
            case messages.EvacuationWanted():
                self._on_evacuation_wanted(link, message, at)
            case messages.EvacuationDone():
                self._evacuations.confirmed(message, at)
            case messages.ReportsWanted():
                if reports := self._reports(message, at):
                    self._outbox.send(link, messages.Reports(message.request, reports))
            case messages.Reports():
                self._on_reports(link, message)
            case messages.SurveyWanted() | messages.SurveyAnswered() | messages.RecoveryWanted():
                self._on_recovery(link, message, now)
            case _:
                self._on_follower(link, message, at)
        return self._end_step(at)

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Do all that is due."""
        at, replicas = now.monotonic_ns, self._replicas
        if self._bulletins.deadline() <= at:
            self._bulletins.wake(at)
            self._publish(now)
        if replicas is None:
            return self._outbox.take()
        if 0 < self._tick_at <= at and self._context.lateness.note_tick(at - self._tick_at, at):
            replicas.touch_all()
        replicas.wake(at)
        if self._tick_at <= at:
            self._tick_at = at + until_next_tick(now.wall_ns, self._parameters.heartbeat_ns)
            self._members.expire(at)
            self._observe_sites(now)
            self._evacuations.tick(self._routes.values(), at)
            if self._speed.probe_at <= at:
                self._speed.probe(at)
            self.troubles.review(self._routes.values(), at)
            replicas.tick(at, self._is_stopping)
            self._publish(now, is_routine=self._announce_at <= at)
            if self._announce_at <= at:
                self._announce(now)
        return self._end_step(at, should_propose=True)

    def _announce(self, now: Now) -> None:
        """Repeat what this peer has to say, and renew what the members' bulletins say."""
        at = now.monotonic_ns
        self._announce_at = at + self._parameters.announce_ns
        self._announcements += 1
        for author, bulletin in self._bulletins.of_members():
            if bulletin != NOTHING:
                self._read(author, bulletin, now)
        self.troubles.announce(at)
        self.space.announce(at)
        if routes := self._own_routes():
            self._repeat(messages.Announcement(self._known().founding, routes))
        if self._overlay.forwards:
            answer = self._tenure.answer(now)
            for leader in [peer for peer, last in self._answers.items() if last[0] != answer]:
                self._answer(leader, (), True, now)

    def _repeat(self, announcement: messages.Announcement) -> None:
        """Repeat this leader's routes, but seldom to bystanders, whose lines may be metered."""
        if self._overlay.forwards:
            self._context.tell(peers_of(announcement.routes), announcement)
            return
        self._repeats += 1
        routes, members = announcement.routes, self._members.up
        is_for_all = self._repeats <= EAGER_REPEATS or not self._repeats % BYSTANDER_REPEATS
        if is_for_all or not any(self._is_bystander(peer, routes) for peer in members):
            self._outbox.broadcast(announcement)
            return
        for peer in members:
            if peer != self._me and not self._is_bystander(peer, routes):
                self._outbox.send(peer, announcement)

    def _is_bystander(self, peer: bytes, routes: Iterable[Route]) -> bool:
        """Return whether a peer is outbound-only, and neither wants nor has these replicas."""
        return self._members.declines(peer) and not _holds_any(peer, routes)

    def deadline(self) -> Instant | None:
        """Return when `wake` is wanted."""
        due = self._bulletins.deadline()
        if self._replicas is not None:
            due = min(due, self._tick_at, self._replicas.deadline())
        return due if due < NEVER else None

    def check(self) -> None:
        """Assert the invariants that the modules of this package state."""
        self._bulletins.check()
        if self._replicas is not None:
            self._replicas.check()

    def _observe_sites(self, now: Now) -> None:
        """Notice that this peer has slept, and measure the round trips to its fellow voters."""
        members, round_trips = self._members, self._context.round_trips
        if self._tenure.tick(now):
            members.note_awake(now.monotonic_ns)
        self._note_available(self._me, self._tenure.answer(now))
        if self._members_seen != members.changes:
            self._members_seen = members.changes
            round_trips.watch(members.fellows_of(self._me))
        round_trips.tick(members.up, now.monotonic_ns)

    def _note_available(self, peer: bytes, answer: messages.Available) -> None:
        if isinstance(answer, messages.AvailableForNow):
            self._members.note_available(peer, answer.joined_ms, answer.has_slept)
        else:
            self._members.note_available(peer)

    # Commands.

    def _on_measured(self, measured: commands.SpaceMeasured, now: Instant) -> None:
        """Report a withdrawal before the full store, and the return later, or work is refused."""
        if self.space.measured(measured, self.count):
            if self.space.own.level == "full":
                self.troubles.review(self._routes.values(), now)
            self.space.report()
            if self._overlay.forwards:
                own = [it for it in self._routes.values() if _holds_any(self._me, (it,))]
                leaders = [peer_of(route.leader) for route in own]
                self._context.tell(leaders, messages.SpaceReport(self.space.own))

    def _on_operator(self, command: msgspec.Struct, clock: Now) -> None:
        now = clock.monotonic_ns
        match command:
            case commands.CompareReplicas():
                leadership = self._serving(command.partition)[0]
                leadership.comparison.start(leadership.healthy_replicas(now), now)
                self._known().touch(command.partition)
            case commands.RequestReports():
                wanted = messages.ReportsWanted(command.request, command.comparisons)
                self._context.tell([peer_of(it.leader) for it in self._routes.values()], wanted)
                self._outbox.emit(LeaderReported(command.request, self._reports(wanted, now)))
            case commands.TransferLeaderships():
                self._is_stopping = True
                for replica in self._touch_all():
                    if replica.leadership is not None:
                        replica.leadership.hand_over(now)
            case commands.Evacuate():
                self.require_right()
                self._evacuations.start(command.peer, self._known().founding.partitions, now)
            case commands.RetireReplicas():
                self._retire_all("its store may be an older copy, or has lost synced writes")
            case commands.SurveyReplicas():
                self.require_right()
                self._outbox.broadcast(messages.SurveyWanted(command.request))
                self._on_recovery(self._me, self._survey(command.request, now), clock)
            case commands.Recover() if command.peer not in (b"", self._me):
                self.require_right()
                recovery = messages.RecoveryWanted(command.partition, command.is_empty)
                self._outbox.send(command.peer, recovery)
            case commands.Recover():
                self._recover(command.partition, command.is_empty, clock)
            case _:
                raise Refused(
                    "UnknownCommand",
                    f"the partitions protocol has no command {type(command).__name__}",
                )

    def _retire_all(self, reason: str) -> None:
        if self._replicas is not None:
            for stored in list(self._replicas.stored.values()):
                self._replicas.retire(stored, reason)

    def _retire_without_right(self) -> None:
        """Stop acting as a replica if the other peers would ignore and blame this one for it."""
        if self.lacks_right(self._me):
            self._retire_all("its peer may no longer hold replicas")
            self._evacuations.stop()

    def _survey(self, request: int, now: Instant) -> messages.SurveyAnswered:
        if self._replicas is not None:
            self._replicas.inspect(now)
        return messages.SurveyAnswered(request, self.count, self._held())

    def _held(self) -> tuple[HeldReplica, ...]:
        held = {}
        if self._replicas is not None:
            rafts = {each.raft.id: each.raft for each in self._replicas.running.values()}
            complete = [each for each in self._replicas.stored.values() if each.is_complete]
            for stored in sorted(complete, key=lambda each: each.progress):
                replica = held_replica(stored, rafts.get(stored.record.replica))
                is_damaged = replica.condition is Condition.DAMAGED
                held[replica.partition, replica.is_retired, is_damaged] = replica
        return tuple(held.values())

    def _recover(self, partition: int, is_empty: bool, clock: Now) -> None:
        self.require_right()
        now = clock.monotonic_ns
        if self._replicas is None and is_empty and partition < DEFAULT_PARTITIONS:
            # Every store of the mesh was lost, and with them the founding.
            digest = self._context.rng.randbytes(DIGEST_BYTES)
            self._adopt(Founding(digest, DEFAULT_PARTITIONS, REPLICATION_FACTORS[0]), now)
        replicas = self._known()
        if partition >= self.count:
            raise Refused("NoReplica", f"the mesh has no partition {partition}")
        # A retired replica hears no heartbeats, so announcements count as well.
        if replicas.has_leader(partition, now) or now < self._led_until.get(partition, now):
            raise Refused(
                "HasLeader",
                f"partition {partition} may have a leader, and recovering it would lose data; "
                "if the leader was just lost or this peer just started, try again in a few seconds",
                self._parameters.announce_ns,
            )
        number = max(self._generation_of(partition).number + 1, clock.wall_ns // SECOND_NS)
        generation = Generation(number, self._context.rng.getrandbits(62))
        has_rows = replicas.recover(partition, generation, is_empty)
        self._outbox.emit(PartitionRecovered(partition, is_empty=not has_rows))

    def _on_member_up(self, member: MemberUp, clock: Now) -> None:
        now, is_new = clock.monotonic_ns, member.peer not in self._members.up
        has_restarted = self._members.note_up(member, now)
        if member.peer == self._me:
            self.space.named(member.peer)
        if member.peer == self._me or not (is_new or has_restarted):
            return
        self._repeats = 0
        self._answers.pop(member.peer, None)
        if has_restarted:
            self.troubles.forget(member.peer, now)
            if self._bulletins.drop(member.peer):
                self.space.forget(member.peer)
        if (bulletin := self._bulletins.member_up(member.peer, now)) is not None:
            self._read(member.peer, bulletin, clock)
        if not self._overlay.is_sparse:
            self.troubles.greet(member.peer)
            self.space.greet(member.peer)
        elif not self._shares_partition_with(member.peer):
            return
        if self._replicas is None:
            return
        if has_restarted:
            self._forget_leaders_at(member.peer, now)
        if routes := self._own_routes():
            self._outbox.send(member.peer, messages.Announcement(self._replicas.founding, routes))
        for replica in self._touch_all():
            voting = map(peer_of, replica.raft.configuration.voters)
            if replica.raft.leader is None and member.peer in voting and not self._is_stopping:
                replica.hurry_election(now)

    def _shares_partition_with(self, peer: bytes) -> bool:
        for replica in () if self._replicas is None else self._replicas.running.values():
            raft = replica.raft
            if peer in map(peer_of, (*raft.configuration.members, raft.leader or b"")):
                return True
        return False

    def _stop_streaming_to(self, peer: bytes) -> None:
        for replica in self._touch_all():
            for follower in replica.raft.followers:
                if peer_of(follower) == peer:
                    replica.raft.report_unreachable(follower)

    def _forget_leaders_at(self, peer: bytes, now: Instant) -> None:
        for replica in self._touch_all():
            leader = replica.raft.leader
            if leader is not None and peer_of(leader) == peer:
                replica.raft.forget_leader()
                if not self._is_stopping:
                    replica.hurry_election(now)

    # Messages.

    def _addressed(
        self, link: bytes, partition: int, nonce: bytes, now: Instant
    ) -> RunningReplica | None:
        """Return the replica that a message is for, or tell the sender that it is gone."""
        replica = None if self._replicas is None else self._replicas.touch(partition)
        if replica is None or replica.raft.id != self._me + nonce:
            # A leader never counts on a missing replica again. It asks with every heartbeat.
            if self._replicas is None or self._replicas.are_stops_synced:
                self._outbox.send(link, messages.ReplicaMissing(partition, nonce))
            return None
        replica.heard_at = now
        return replica

    def _on_follower(self, link: bytes, message: msgspec.Struct, now: Instant) -> None:
        """Take what a follower's peer says to a leader."""
        assert isinstance(message, messages.FOR_LEADERS), "a message that nobody takes"
        replica = None if self._replicas is None else self._replicas.touch(message.partition)
        if replica is None or (leadership := replica.leadership) is None:
            return
        match message:
            case messages.ReplicaOffered():
                leadership.replacement.note_offer(link, message)
            case messages.ReplicaMissing():
                leadership.replacement.note_lost(link + message.replica)
            case messages.ChunkAnswered():
                leadership.snapshots.answered(link + message.sender, message, now)
            case messages.ChecksumReport():
                leadership.repair.reported(link + message.sender, message)
                leadership.repair.release_snapshots(now)

    def _on_announcement(self, link: bytes, message: messages.Announcement, now: Now) -> None:
        is_repeat = all(route == self._routes.get(route.partition) for route in message.routes)
        if self._on_routes(link, message.founding, message.routes, now):
            if not self._is_bystander(self._me, message.routes):
                self._answer(link, message.routes, is_repeat, now)
            self._report_absences(link, message.routes, now.monotonic_ns)
        elif link in self._separate and message.routes and not self.lacks_right(self._me):
            # A peer that leads nothing announces nothing, so the sender might never see the split.
            self._outbox.send(link, messages.Announcement(self._known().founding, ()))

    def _answer(self, leader: bytes, routes: Iterable[Route], is_repeat: bool, now: Now) -> None:
        """Answer an announcement. In a large mesh, the peers take turns to repeat themselves.

        A leader keeps an answer until it sees the peer go down, so a repeat only makes up for that
        or for a loss. That is urgent only for the peers that hold the leader's replicas. While
        replicas move, a leader announces many changes at once, and one answer serves for them all.
        """
        answer, up, at = self._tenure.answer(now), self._members.up, now.monotonic_ns
        if leader in up:
            last, count, answered_at = self._answers.get(leader, (None, 0, at))
            count = count + 1 if answer == last else 1
            self._answers[leader] = answer, count, answered_at
            has_turn = (count + sum(self._me)) % math.ceil(len(up) / ANSWERS_PER_REPEAT) == 0
            prompt_answers = PATIENT_ANNOUNCEMENTS if _holds_any(self._me, routes) else 1
            is_due = has_turn if is_repeat else at >= answered_at + self._parameters.announce_ns
            if count > prompt_answers and not (is_due or self._overlay.forwards):
                return
            self._answers[leader] = answer, count, at
        self._outbox.send(leader, answer)

    def _report_absences(self, leader: bytes, routes: Sequence[Route], now: Instant) -> None:
        """Tell a leader since when fellow replicas are down, which it may have started after."""
        shared = [route for route in routes if _holds_any(self._me, (route,))]
        absent = [
            (peer, max(0, now - since) // MILLISECOND_NS)
            for peer in peers_of(shared)
            if (since := self._members.down_since(peer)) != NEVER
        ]
        if absent and not self.lacks_right(self._me):
            self._outbox.send(leader, messages.Absences(tuple(absent)))

    def _on_absences(self, link: bytes, absences: messages.Absences, now: Instant) -> None:
        fellows = set(peers_of(it for it in self._own_routes() if _holds_any(link, (it,))))
        for peer, for_ms in absences.peers:
            if peer in fellows:
                since_ns = min(for_ms * MILLISECOND_NS, self._parameters.replace_ns)
                self._members.note_absent(peer, now - since_ns)

    def _on_routes(
        self, link: bytes, founding: Founding, routes: Sequence[Route], clock: Now
    ) -> bool:
        """Take the routes that a leader announces. Return whether they can be true."""
        now = clock.monotonic_ns
        if any(peer_of(r.leader) != link or r.partition >= founding.partitions for r in routes):
            self._outbox.blame(link, "it announced a partition that it cannot be leading")
            return False
        if self._replicas is None:
            self._adopt(founding, now)
            self._tenure.note_joined(clock)
        elif founding != self._replicas.founding:
            self._restored_copy.note_foreign_routes(founding, routes)
            self._following.note_routes(link, founding, routes)
            if self._restored_copy.is_superseded_by(founding, routes):
                self._restored_copy.give_way(self._replicas, founding, link)
            elif self._follows(founding, now):
                self._following.note_left(self._replicas.founding)
                self._replicas.founding = founding
                self._store_founding(founding)
            else:
                if link in self._members.up:
                    self._separate.add(link)
                self._outbox.blame(link, "its partitions were founded separately from this peer's")
                return False
            self._routes.clear()
            self._separate.clear()
            self._led_until = dict.fromkeys(range(founding.partitions), self._overdue_at(now))
        self._separate.discard(link)
        for route in routes:
            self._learn(route)
            self._led_until[route.partition] = self._overdue_at(now)
            self._known().follow(route, now)
        return True

    def _follows(self, founding: Founding, now: Instant) -> bool:
        """Return whether this peer only uses the partitions, and they have been refounded."""
        replicas = self._known()
        # A peer with the right would get replicas from a backup, which then never gives way.
        if replicas.stored or not self.lacks_right(self._me):
            return False
        if any(now < until for until in self._led_until.values()):
            return False
        return self._following.should_follow(founding, replicas.founding, self._routes.values())

    def _adopt(self, founding: Founding, now: Instant) -> None:
        self._replicas = LocalReplicas(founding, self._context, now)
        self._store_founding(founding)

    def _store_founding(self, founding: Founding) -> None:
        change = Change(FOUNDING_KEY, encode(founding))
        self._context.writes.add(ChangeRows(PEER_SPACE, (change,)))
        if self.lacks_right(self._me):  # No replica's write will sync it later.
            self._context.writes.require_sync()

    def _on_recovery(self, link: bytes, message: msgspec.Struct, now: Now) -> None:
        match message:
            case messages.SurveyWanted() if not self.lacks_right(self._me):
                self._outbox.send(link, self._survey(message.request, now.monotonic_ns))
            case messages.SurveyAnswered(request, partitions, replicas):
                usable = () if link in self._separate else replicas
                own = tuple([each for each in usable if peer_of(each.replica) == link])
                self._outbox.emit(ReplicasSurveyed(request, link, partitions, own))
            case messages.RecoveryWanted():
                with contextlib.suppress(Refused):  # The sender's next survey shows it.
                    self._recover(message.partition, message.is_empty, now)

    def _on_replica_wanted(self, link: bytes, wanted: messages.ReplicaWanted, now: Now) -> None:
        route = wanted.route
        if not self._on_routes(link, wanted.founding, (route,), now) or self._is_stopping:
            return
        is_current = route.generation == self._generation_of(route.partition)
        is_full = self.space.own.level == "full"
        # A leader may not know yet that nobody can dial this peer.
        declines = self.declines(self._me) and self._me not in map(peer_of, route.replicas)
        # A leader may have missed this peer's evacuation, and would list it after it has left.
        if is_current and not (self._members.is_evacuated(self._me) or is_full or declines):
            replica = self._known().offer(route, now.monotonic_ns)
            if replica is not None:
                offer = messages.ReplicaOffered(route.partition, wanted.request, nonce_of(replica))
                self._outbox.send(link, offer)

    def _on_evacuation_wanted(
        self, link: bytes, wanted: messages.EvacuationWanted, now: Instant
    ) -> None:
        until = now + EVACUATION_ELECTIONS * self._parameters.election_ns
        self._members.evacuate(wanted.peer, until, is_own_wish=link == wanted.peer)
        running = {} if self._replicas is None else self._replicas.running
        done = [
            route.partition
            for route in self._own_routes()
            if not running[route.partition].raft.change_pending
            and wanted.peer not in map(peer_of, route.replicas)
        ]
        if done:
            self._outbox.send(
                link, messages.EvacuationDone(wanted.peer, wanted.request, tuple(done))
            )

    # Bulletins.

    def _publish(self, now: Now, is_routine: bool = False) -> None:
        """Bring this peer's bulletin up to date. A trouble's new wording waits for the routine."""
        bulletins, last = self._bulletins, self._bulletins.own
        if not self._overlay.forwards:
            if last is not NOTHING or bulletins.publish_at != NEVER:
                bulletins.publish(NOTHING, (), now)
            return
        routes, troubles = self._own_routes(), self.troubles.of(self._me)
        is_reworded = not is_routine and troubles.keys() == dict(last.troubles).keys()
        bulletin = messages.Bulletin(
            messages.Announcement(self._known().founding, routes) if routes else None,
            self.space.to_publish(last.use),
            last.troubles if is_reworded else tuple(troubles.items()),
            self._keeps_tasks,
        )
        bulletins.publish(bulletin, peers_of(routes), now)

    def _read(self, author: bytes, bulletin: messages.Bulletin, now: Now) -> None:
        """Take a member's bulletin as if the member had just sent what it says."""
        at, report = now.monotonic_ns, messages.TroubleReport(bulletin.troubles)
        # A withdrawal comes before the full store, and the return after it, or work is refused.
        if bulletin.use is not None and bulletin.use.level == "full":
            self.troubles.reported(author, report, at)
            self.space.published(author, bulletin.use, at)
        else:
            self.space.published(author, bulletin.use, at)
            self.troubles.reported(author, report, at)
        if (announced := bulletin.announcement) is None:
            return
        if self.lacks_right(author):
            self._outbox.blame(author, "it may not hold replicas, and its bulletin has routes")
        else:
            self._on_routes(author, announced.founding, announced.routes, now)

    # Reports.

    def _reports(self, wanted: messages.ReportsWanted, now: Instant) -> tuple[Report, ...]:
        """Describe the partitions that this peer leads, and start the comparisons that are due."""
        after = {each.partition: each.after for each in wanted.comparisons}
        reports = []
        for route in self._own_routes():
            leadership = self._serving(route.partition)[0]
            if leadership.comparison.last.index <= after.get(route.partition, -1):
                self._compare(route.partition, now)
            reports.append(leadership.report(now))
        return tuple(reports)

    def _find_damage(self, now: Instant) -> None:
        """Compare the replicas of all that this peer leads, unless its damage is known already."""
        led = [route.partition for route in self._own_routes()]
        if not any(self._serving(each)[0].comparison.has_found_own_damage for each in led):
            for partition in led:
                self._compare(partition, now)

    def _compare(self, partition: int, now: Instant) -> None:
        leadership = self._serving(partition)[0]
        with contextlib.suppress(Refused):  # Whoever wants it will ask again.
            leadership.comparison.start(leadership.healthy_replicas(now), now)
            self._known().touch(partition)

    def _on_reports(self, link: bytes, message: messages.Reports) -> None:
        if any(peer_of(report.route.leader) != link for report in message.reports):
            self._outbox.blame(link, "it reported on a partition that it cannot be leading")
            return
        if link in self._separate:
            return
        known = [report for report in message.reports if report.route.partition < self.count]
        self._outbox.emit(LeaderReported(message.request, tuple(known)))

    # Routes.

    def _learn(self, route: Route) -> bool:
        """Keep a route if it is news, and return whether it was."""
        known = self._routes.get(route.partition)
        if route is known or (known is not None and not route.is_newer_than(known)):
            return False
        self._routes[route.partition] = route
        self._members.note_route(route)
        self._restored_copy.note_route(route)
        self._outbox.emit(RouteChanged(route, self.count))
        return True

    def _holders(self) -> list[Holders]:
        """Return who holds each partition, as far as this peer knows."""
        held = sorted(self._held(), key=lambda each: (not each.is_retired, each.progress))
        own = {each.partition: each for each in held}
        # Every mesh has a partition 0, even if this peer has not heard of it.
        partitions = range(max(self.count, 1))
        return [holders_of(each, self._routes.get(each), own.get(each)) for each in partitions]

    def _own_routes(self) -> tuple[Route, ...]:
        running = () if self._replicas is None else self._replicas.running.values()
        leaderships = [each.leadership for each in running if each.leadership is not None]
        return tuple([each.route for each in leaderships if each.route is not None])

    def _overdue_at(self, now: Instant) -> Instant:
        return now + self._repeat_ns() + self._parameters.election_ns

    def _repeat_ns(self) -> int:
        """Return how often this peer hears of the routes while they do not change."""
        has_replicas = self._replicas is not None and self._replicas.stored
        is_bystander = self._members.declines(self._me) and not has_replicas
        return (BYSTANDER_REPEATS if is_bystander else 1) * self._parameters.announce_ns

    def _generation_of(self, partition: int) -> Generation:
        held, route = self._known().generation_of(partition), self._routes.get(partition)
        return held if route is None else max(held, route.generation)

    # Steps.

    def _known(self) -> LocalReplicas:
        if self._replicas is None:
            raise Refused(
                "NoReplica",
                "this peer has not heard from any partition's leader yet; "
                "try again shortly, or at a peer that holds replicas",
                self._parameters.announce_ns,
            )
        return self._replicas

    def _touch_all(self) -> list[RunningReplica]:
        return [] if self._replicas is None else self._replicas.touch_all()

    def _serving(self, partition: int) -> tuple[Leadership, Commits]:
        replica = None if self._replicas is None else self._replicas.running.get(partition)
        leadership = None if replica is None else replica.leadership
        if leadership is None or leadership.commits is None:
            raise Refused(
                "NotLeader",
                f"this peer does not lead partition {partition}; ask its leader",
                self._parameters.heartbeat_ns,
            )
        return leadership, leadership.commits

    def _end_step(
        self, now: Instant, should_propose: bool = False, expects_more: bool = False
    ) -> tuple[Effect, ...]:
        replicas = self._replicas
        if replicas is not None:
            routes = replicas.process(now, should_propose)
            if routes and (changed := tuple(filter(self._learn, routes))):
                for route in changed:
                    replicas.follow(route, now)
                self._repeats = 0
                announcement = messages.Announcement(replicas.founding, changed)
                self._context.tell(peers_of(changed), announcement)
                if self._overlay.forwards:
                    self._bulletins.publish_at = now
            replicas.write(now, expects_more)
        return self._outbox.take()
