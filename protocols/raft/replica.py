"""One replica of one Raft group, as a state machine without I/O.

It follows the paper (Ongaro and Ousterhout 2014, extended version) and the thesis (Ongaro
2014), and takes flow control and asynchronous writes from etcd-io/raft. It adds no safety
rule. Membership changes use joint consensus, and a configuration takes effect as soon as
it is in the log (paper 6). A learner is a follower without an election timer.

    role            event                                      next role       source
    follower        election timeout, or `campaign`            pre-candidate   thesis 9.6
    learner         a candidate with an older log asks it      pre-candidate   see below
    pre-candidate   a quorum would vote for it                 candidate       thesis 9.6
    candidate       a quorum has voted for it                  leader          paper 5.2
    (pre-)candidate election timeout                           pre-candidate   thesis 9.6
    (pre-)candidate too many have refused                      follower
    (pre-)candidate a message from the leader of its term      follower        paper 5.2
    not leader      `TimeoutNow` from the leader of its term   candidate       thesis 3.10
    leader          no quorum heard for an election timeout    follower        thesis 6.2
    leader          C_new is committed without it as a voter   follower        thesis 4.2.2
    any             a message with a higher term               follower        paper 5.1

The last row has two exceptions. A pre-vote and its grant name a term that has not begun.
And a leader, or a follower that has heard from one within the election timeout, ignores
requests for votes unless the leader asked for the election (thesis 4.2.3).

A learner that is asked for its vote is a voter in the candidate's log. If its own log is
more up to date, it may be the only replica that can win, so it campaigns. Like a replica
that is being removed (thesis 4.2.2), it does not count itself, and hands over once it leads.

Requests for votes, votes and responses to appends leave only when the state that they
were made in is durable. Everything else leaves at once, so a leader replicates entries
while it writes them, and counts itself when its own write is synced (thesis 10.2.1).

With `spare_delay_ns`, a voter that the last commit did not need is a *spare*, and gets the
entries of that period in one batch. To the rest of Raft this looks like a slow network.

Invariants:
    raft-election-safety: at most one replica leads in any term.
    raft-leader-append-only: a leader never overwrites or deletes entries of its log.
    raft-log-matching: two logs that share an entry's index and term are equal up to it.
    raft-leader-completeness: a committed entry is in the log of every leader of a later term.
    raft-state-machine-safety: no two replicas apply different entries at one index.
    raft-linearizable-reads: a read's index covers all that was committed before it began.
"""

import enum
import random
from collections.abc import Iterable, Mapping, Sequence

from protocols.raft.configuration import Configuration, ReplicaId
from protocols.raft.events import (
    EntriesLost,
    Event,
    InvalidMessage,
    Output,
    ReadConfirmed,
    Refusal,
    SnapshotNeeded,
)
from protocols.raft.log import Log
from protocols.raft.messages import (
    Append,
    AppendAccepted,
    AppendRejected,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    RaftMessage,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
    find_flaw,
)
from protocols.raft.progress import Flow, Progress
from protocols.raft.quorum import blocks_quorum, is_quorum, quorum_value
from protocols.raft.settings import RaftSettings
from protocols.raft.storage import Entry, HardState, LogStore, Snapshot, entry_size

_FROM_LEADER = (Append, Heartbeat, TimeoutNow, InstallSnapshot)


class Role(enum.Enum):
    """A replica's role in its current term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Replica:
    """The Raft state machine of one replica.

    The host gives it any number of inputs and then calls `take_output`, which batches
    what they caused. It reports writes with `synced`, and applies what `take_committed`
    returns. All times are monotonic nanoseconds. The attributes are for reading only.

    Attributes:
        id: this replica's id. An id must never be used again with another store.
        term: the current term.
        role: what it is in the current term.
        leader: the leader of the current term, if it is known.
        term_start_index: at a leader, the index of its first entry; otherwise 0.
        transfer_target: at a leader, the replica that it is handing over to.
    """

    __slots__ = (
        "_confirmed_round",
        "_deadline_ns",
        "_events",
        "_followers",
        "_held",
        "_is_read_waiting",
        "_lease_end_ns",
        "_log",
        "_messages",
        "_must_replicate",
        "_read_round",
        "_rng",
        "_settings",
        "_spares_due_ns",
        "_timeout_ns",
        "_transfer_deadline_ns",
        "_unapplied_bytes",
        "_votes",
        "id",
        "leader",
        "role",
        "term",
        "term_start_index",
        "transfer_target",
    )

    def __init__(
        self,
        replica_id: ReplicaId,
        store: LogStore,
        hard_state: HardState,
        applied: Snapshot,
        settings: RaftSettings,
        rng: random.Random,
        now: int,
    ) -> None:
        """Start as a follower.

        Args:
            replica_id: this replica's id.
            store: its stored log, all of which is durable.
            hard_state: its stored term and vote.
            applied: where the host's state machine stands. A new replica has `Snapshot()`.
            settings: the timeout and limits.
            rng: the source of election timeouts.
            now: the current time.
        """
        self.id = replica_id
        self.term = hard_state.term
        self.role = Role.FOLLOWER
        self.leader: ReplicaId | None = None
        self.term_start_index = 0
        self.transfer_target: ReplicaId | None = None
        self._settings = settings
        self._rng = rng
        self._log = Log(store, hard_state, applied)
        self._messages: list[tuple[ReplicaId, RaftMessage]] = []
        # Messages that wait for a write, by the write's number, their receiver and their type.
        self._held: dict[tuple[int, ReplicaId, str], RaftMessage] = {}
        self._events: list[Event] = []
        self._votes: dict[ReplicaId, bool] = {}
        self._followers: dict[ReplicaId, Progress] = {}
        self._must_replicate = self._is_read_waiting = False
        self._read_round = self._confirmed_round = self._unapplied_bytes = 0
        self._lease_end_ns = self._transfer_deadline_ns = 0
        self._timeout_ns = 0
        self._spares_due_ns: int | None = None
        # The election timeout or, at a leader, the next quorum check.
        self._deadline_ns = now
        self._reset_election_timer(now)
        if is_quorum(self.configuration, (replica_id,)):
            self._deadline_ns = now

    # Views

    @property
    def vote(self) -> ReplicaId | None:
        """The candidate that this replica has voted for in the current term."""
        return self._log.hard_state.vote

    @property
    def commit_index(self) -> int:
        """The highest index known to be committed. After a restart it is the applied index."""
        return self._log.commit_index

    @property
    def applied_index(self) -> int:
        """The highest index that the host has applied, or installed with a synced snapshot."""
        return self._log.applied_index

    @property
    def last_index(self) -> int:
        """The index of the last entry, synced or not."""
        return self._log.last_index

    @property
    def synced_index(self) -> int:
        """The index of the last entry that is durable, or covered by a snapshot being installed."""
        return self._log.synced_index

    @property
    def configuration(self) -> Configuration:
        """The configuration in force, which is the latest one in the log."""
        return self._log.configuration

    @property
    def committed_configuration(self) -> Configuration:
        """The configuration as of the commit index."""
        return self._log.configuration_at(self._log.commit_index)

    @property
    def change_pending(self) -> bool:
        """Whether the latest configuration is joint, or is not known to be committed."""
        log = self._log
        return log.configuration.is_joint or log.configuration_index > log.commit_index

    @property
    def has_committed_in_term(self) -> bool:
        """Whether this is a leader that has committed an entry of its own term."""
        return 0 < self.term_start_index <= self._log.commit_index

    @property
    def applied_snapshot(self) -> Snapshot:
        """The metadata of a snapshot of the host's state machine at the applied index."""
        return self._log.applied_snapshot

    @property
    def followers(self) -> Mapping[ReplicaId, Progress]:
        """At a leader, the progress of every other member; otherwise empty."""
        return self._followers

    # Output, storage and applying

    @property
    def has_output(self) -> bool:
        """Whether `take_output` may have something to return."""
        return bool(
            self._messages
            or self._must_replicate
            or self._is_read_waiting
            or self._events
            or self._log.has_write
        )

    def take_output(self) -> Output:
        """Return the messages, the write and the events that the inputs so far have caused."""
        if self._must_replicate:
            self._must_replicate = False
            for follower, progress in self._followers.items():
                self._replicate(follower, progress)
        if self._is_read_waiting:
            self._start_read_round()
        output = Output(self._messages, self._log.take_write(), self._events)
        self._messages, self._events = [], []
        return output

    def synced(self, now: int, number: int) -> None:
        """Record that all writes up to `number` are durable, and release what waited for them.

        Held messages are sent. A leader may advance its commit index, and a candidate counts its
        own vote.
        """
        self._log.synced(number)
        for key in [key for key in self._held if key[0] <= number]:
            self._messages.append((key[1], self._held.pop(key)))
        if self.role is Role.LEADER:
            self._advance_commit(now)
        elif self.role is Role.CANDIDATE and not self._votes and self._log.is_hard_state_synced:
            # Its requests leave only now, so the election gets its full time from here.
            self._deadline_ns = now + self._timeout_ns
            self._count_vote(now, self.id, granted=True)

    @property
    def has_committed(self) -> bool:
        """Whether `take_committed` would return entries."""
        return self._log.has_committed

    def take_committed(self) -> Sequence[Entry]:
        """Return the next entries to apply, once the previous batch is reported as applied."""
        return self._log.take_committed(self._settings.max_apply_bytes)

    def applied(self, index: int) -> None:
        """Record that the host has applied the entries up to `index`."""
        entries = self._log.applied(index)
        if self.role is Role.LEADER:
            start = self.term_start_index
            self._unapplied_bytes -= sum(entry_size(e) for e in entries if e.index >= start)

    def _send_when_synced(self, receiver: ReplicaId, message: RaftMessage) -> None:
        """Hold a message until the present state is durable (paper figure 2, thesis 3.8).

        One message of a type is kept per write and receiver, so one acknowledgement
        answers all the appends that share a write.
        """
        number = self._log.awaited_write
        if number is None:
            self._messages.append((receiver, message))
            return
        key = (number, receiver, type(message).__name__)
        earlier = self._held.pop(key, None)
        if (
            isinstance(message, AppendAccepted)
            and isinstance(earlier, AppendAccepted)
            and (earlier.term, earlier.index) > (message.term, message.index)
        ):
            message = earlier
        self._held[key] = message

    # Time

    def deadline(self, slack_ns: int = 0) -> int | None:
        """Return when `wake` must next be called with this slack, or None if it need not be."""
        deadline_ns = self._deadline_ns + (0 if self.leader is None else slack_ns)
        if self.transfer_target is not None:
            return min(deadline_ns, self._transfer_deadline_ns)
        if self._spares_due_ns is not None:
            last_index = self._log.last_index
            for progress in self._followers.values():
                if progress.is_spare and progress.next_index <= last_index:
                    return min(deadline_ns, self._spares_due_ns)
        if self.role is Role.LEADER or self._may_campaign():
            return deadline_ns
        return None

    def wake(self, now: int, slack_ns: int = 0) -> None:
        """Handle expired timers: elections, quorum checks, leadership transfer and spares.

        A follower waits `slack_ns` longer for its leader, and a leader for its quorum.
        """
        if self.transfer_target is not None and now >= self._transfer_deadline_ns:
            self._cancel_transfer(now)
        self.release_due_spares(now)
        if now < self._deadline_ns + (0 if self.leader is None else slack_ns):
            return
        if self.role is Role.LEADER:
            self._check_quorum(now)
        elif self._may_campaign():
            self._become_pre_candidate(now)

    def heartbeat(self, now: int, slack_ns: int = 0) -> None:
        """At a leader, send a heartbeat to every follower.

        A follower that is behind is sent one `Append` when it responds, which repairs
        any loss. The host calls this several times per election timeout.
        """
        if self.role is not Role.LEADER:
            return
        self.wake(now, slack_ns)
        for follower, progress in self._followers.items():
            progress.retries_on_response = (
                progress.match_index < self._log.last_index or progress.state is Flow.PROBE
            )
            self._send_heartbeat(follower, progress)
        self._hand_over_if_caught_up()

    def _send_heartbeat(self, follower: ReplicaId, progress: Progress) -> None:
        # Beyond its match index, the follower may hold other entries than the leader does.
        commit_index = min(self._log.commit_index, progress.match_index)
        self._messages.append((follower, Heartbeat(self.term, commit_index, self._read_round)))

    def _reset_election_timer(self, now: int) -> None:
        """Restart the election timer with a random timeout (paper 5.2)."""
        least = self._settings.election_timeout_ns
        self._timeout_ns = least + self._rng.randrange(least)
        self._deadline_ns = now + self._timeout_ns

    def check_quorum_early(self, now: int, within_ns: int) -> None:
        """At a leader, run the quorum check now if it is due within `within_ns` and would pass.

        This saves the host a separate call of `wake`.
        """
        is_due = self.role is Role.LEADER and self._deadline_ns <= now + within_ns
        if is_due and self._has_active_quorum():
            self._check_quorum(now)

    def _has_active_quorum(self) -> bool:
        active = [follower for follower, progress in self._followers.items() if progress.is_active]
        return is_quorum(self.configuration, [self.id, *active])

    def _check_quorum(self, now: int) -> None:
        """Step down unless a quorum has responded since the last check (thesis 6.2)."""
        if not self._has_active_quorum():
            self._become_follower(now, self.term)
            return
        for progress in self._followers.values():
            progress.is_active = False
        self._deadline_ns = now + self._settings.election_timeout_ns

    # Receiving

    def receive(self, now: int, sender: ReplicaId, message: RaftMessage) -> None:
        """Handle a message from any replica, in the configuration or not (thesis 4.1).

        This never raises. An impossible message is dropped and reported as `InvalidMessage`.
        """
        if not self._admit(now, sender, message):
            return
        match message:
            case Append():
                self._on_append(sender, message)
            case Heartbeat():
                self._on_heartbeat(sender, message)
            case AppendAccepted() | HeartbeatResponse() | AppendRejected():
                self._on_response(now, sender, message)
            case VoteRequest():
                self._on_vote_request(now, sender, message)
            case VoteResponse():
                self._on_vote_response(now, sender, message)
            case TimeoutNow() if self._may_campaign():
                self._become_candidate(now, transfer=True)

    def _admit(self, now: int, sender: ReplicaId, message: RaftMessage | InstallSnapshot) -> bool:
        """Validate a message and apply the term rules (paper 5.1). Return whether to handle it.

        A higher term makes this replica a follower, and a message from the leader restarts the
        election timer.
        """
        flaw = find_flaw(message) or self._find_contradiction(sender, message)
        if flaw is not None:
            self._events.append(InvalidMessage(sender, flaw))
            return False
        term = self.term
        if message.term < term:
            if isinstance(message, _FROM_LEADER):
                self._messages.append((sender, HeartbeatResponse(term, 0)))
            elif isinstance(message, VoteRequest):
                self._answer_vote_request(sender, message, granted=False)
            return False
        if message.term > term:
            if isinstance(message, VoteRequest) and not message.transfer and self._in_lease(now):
                return False
            if not _names_future_term(message):
                self._become_follower(now, message.term)
        if isinstance(message, _FROM_LEADER):
            if self.role is not Role.FOLLOWER:
                self._become_follower(now, message.term)
            self.leader = sender
            self._lease_end_ns = now + self._settings.election_timeout_ns
            self._deadline_ns = now + self._timeout_ns
        return True

    def _find_contradiction(
        self, sender: ReplicaId, message: RaftMessage | InstallSnapshot
    ) -> str | None:
        """Return how the message contradicts this replica's state, or None if it does not."""
        if sender == self.id:
            return "it comes from this replica's own id"
        term = self.term
        if message.term < term:
            return None
        if isinstance(message, _FROM_LEADER):
            if message.term == term and self.leader not in (None, sender):
                return "its term has another leader"
            if self._contradicts_committed(message):
                return "it contradicts a committed entry"
        elif message.term == term and self.role is Role.LEADER:
            if isinstance(message, HeartbeatResponse):
                if message.read_round > self._read_round:
                    return "it confirms a read that has not begun"
            elif (
                isinstance(message, (AppendAccepted, AppendRejected))
                and message.index > self._log.last_index
            ):
                return "it answers for entries that the leader does not have"
        return None

    def _contradicts_committed(self, message: RaftMessage | InstallSnapshot) -> bool:
        """Whether the sender's log cannot hold the last entry known to be committed."""
        if isinstance(message, Append):
            index, term = message.previous_index, message.previous_term
        elif isinstance(message, InstallSnapshot):
            index, term = message.snapshot.index, message.snapshot.term
        else:
            return False
        log = self._log
        if index < log.commit_index or log.holds(index, term):
            return False
        return index == log.commit_index or term < log.term(log.commit_index)

    # Changes of role

    def _set_hard_state(self, hard_state: HardState) -> None:
        self.term = hard_state.term
        self._log.set_hard_state(hard_state)

    def _enter(self, role: Role) -> None:
        """Take a role, and drop everything that belonged to the previous one."""
        self.role = role
        self.leader = self.transfer_target = None
        self._votes = {}
        self._followers = {}
        self._spares_due_ns = None
        self._must_replicate = self._is_read_waiting = False
        self.term_start_index = self._unapplied_bytes = 0
        self._confirmed_round = self._read_round

    def _become_follower(self, now: int, term: int) -> None:
        if term > self.term:
            self._set_hard_state(HardState(term))
        self._enter(Role.FOLLOWER)
        self._reset_election_timer(now)

    def _become_pre_candidate(self, now: int) -> None:
        self._enter(Role.PRE_CANDIDATE)
        self._reset_election_timer(now)
        log = self._log
        request = VoteRequest(self.term + 1, log.last_index, log.last_term, pre_vote=True)
        self._messages.extend((voter, request) for voter in self._other_voters())
        self._count_vote(now, self.id, granted=True)

    def _become_candidate(self, now: int, *, transfer: bool) -> None:
        """Start an election (paper 5.2). The candidate's own vote is counted in `synced`."""
        self._enter(Role.CANDIDATE)
        self._reset_election_timer(now)
        log = self._log
        self._set_hard_state(HardState(self.term + 1, self.id))
        request = VoteRequest(self.term, log.last_index, log.last_term, transfer=transfer)
        for voter in self._other_voters():
            self._send_when_synced(voter, request)

    def _become_leader(self, now: int) -> None:
        """Become leader, and append the no-op entry that commits all earlier entries (paper 8)."""
        self._enter(Role.LEADER)
        self.leader = self.id
        self._deadline_ns = now + self._settings.election_timeout_ns
        self.term_start_index = self._append()
        self._track_members(is_active=False)

    # Elections

    def campaign(self, now: int, within_ns: int = 0) -> None:
        """Start a pre-vote now, or at a random time within `within_ns`.

        A message from a leader cancels a pre-vote that has not started.

        Other replicas grant the pre-vote only if the leader's lease has ended for them, or they
        have forgotten the leader.
        """
        if self.role is Role.LEADER:
            return
        delay_ns = self._rng.randrange(within_ns) if within_ns > 0 else 0
        self._deadline_ns = min(self._deadline_ns, now + delay_ns)
        self.wake(now)

    def forget_leader(self) -> None:
        """At a follower, end the leader's lease, because the host believes that it has died.

        A wrong belief can cost an election but not safety, as reads do not rely on the lease.
        """
        if self.role is Role.FOLLOWER:
            self.leader = None

    def _in_lease(self, now: int) -> bool:
        """Whether this replica leads, or has heard from its leader within the election timeout."""
        return self.role is Role.LEADER or (self.leader is not None and now < self._lease_end_ns)

    def _may_campaign(self) -> bool:
        """Whether this replica is a voter, or its removal is not yet committed (thesis 4.2.2)."""
        log = self._log
        if log.configuration.is_voter(self.id):
            return True
        index = log.configuration_index
        return index > log.commit_index and log.configuration_at(index - 1).is_voter(self.id)

    def _other_voters(self) -> list[ReplicaId]:
        current = self.configuration
        return [each for each in current.members if each != self.id and current.is_voter(each)]

    def _on_vote_request(self, now: int, sender: ReplicaId, request: VoteRequest) -> None:
        """Grant one vote per term, to a candidate whose log is up to date (paper 5.2, 5.4.1).

        A learner votes too, because it may not have heard of its promotion.
        """
        log = self._log
        is_free = (
            request.term > self.term
            or self.vote == sender
            or (self.vote is None and self.leader is None)
        )
        is_up_to_date = (request.last_term, request.last_index) >= (log.last_term, log.last_index)
        granted = is_free and is_up_to_date
        if granted and not request.pre_vote:
            self._set_hard_state(HardState(self.term, sender))
            self._deadline_ns = now + self._timeout_ns
        self._answer_vote_request(sender, request, granted=granted)
        is_learner = self.id in log.configuration.learners and not self._may_campaign()
        if is_learner and not is_up_to_date and not self._in_lease(now):
            self._become_pre_candidate(now)

    def _answer_vote_request(
        self, sender: ReplicaId, request: VoteRequest, *, granted: bool
    ) -> None:
        response = VoteResponse(request.term if granted else self.term, granted, request.pre_vote)
        if request.pre_vote:
            self._messages.append((sender, response))
        else:
            self._send_when_synced(sender, response)

    def _on_vote_response(self, now: int, sender: ReplicaId, response: VoteResponse) -> None:
        if response.pre_vote:
            expected_term = self.term + 1 if response.granted else self.term
            is_awaited = self.role is Role.PRE_CANDIDATE and response.term == expected_term
        else:
            is_awaited = self.role is Role.CANDIDATE and self.id in self._votes
        if is_awaited and self.configuration.is_voter(sender):
            self._count_vote(now, sender, granted=response.granted)

    def _count_vote(self, now: int, voter: ReplicaId, *, granted: bool) -> None:
        votes = self._votes
        votes[voter] = granted
        if is_quorum(self.configuration, [each for each in votes if votes[each]]):
            if self.role is Role.PRE_CANDIDATE:
                self._become_candidate(now, transfer=False)
            else:
                self._become_leader(now)
        elif blocks_quorum(self.configuration, [each for each in votes if not votes[each]]):
            self._become_follower(now, self.term)

    # Replication at a follower

    def _on_append(self, leader: ReplicaId, append: Append) -> None:
        """Follow the receiver's rules of AppendEntries (paper figure 2, 5.3)."""
        log = self._log
        previous = append.previous_index
        response: RaftMessage
        if previous < log.commit_index:
            # That entry may be compacted, but the leader has every committed entry.
            response = AppendAccepted(append.term, log.commit_index)
        elif log.holds(previous, append.previous_term):
            log.merge(append.entries)
            last_new_index = previous + len(append.entries)
            log.commit(min(append.commit_index, last_new_index))
            response = AppendAccepted(append.term, last_new_index)
        else:
            hint = log.last_possible_match(previous - 1, append.previous_term)
            response = AppendRejected(
                append.term, previous, hint, log.term(hint), append.match_index
            )
            if hint < append.match_index:
                self._events.append(EntriesLost(self.id, append.match_index))
        self._send_when_synced(leader, response)

    def _on_heartbeat(self, leader: ReplicaId, heartbeat: Heartbeat) -> None:
        if heartbeat.commit_index > self._log.last_index:
            self._events.append(EntriesLost(self.id, heartbeat.commit_index))
        else:
            self._log.commit(heartbeat.commit_index)
        self._messages.append((leader, HeartbeatResponse(heartbeat.term, heartbeat.read_round)))

    def receive_snapshot(self, now: int, sender: ReplicaId, message: InstallSnapshot) -> bool:
        """Decide whether to install a snapshot that the host has received (paper 7).

        This never raises.

        Returns:
            True if the host must install it, as part of the next write. False if the host
            must discard it, because it is stale or the log already reaches that far.
        """
        if not self._admit(now, sender, message):
            return False
        log, snapshot = self._log, message.snapshot
        is_needed = snapshot.index > log.commit_index and not log.holds(
            snapshot.index, snapshot.term
        )
        if is_needed:
            log.restore(snapshot)
        else:
            log.commit(snapshot.index)
        self._send_when_synced(sender, AppendAccepted(message.term, log.commit_index))
        return is_needed

    # Replication at a leader

    def propose(self, data: bytes) -> int | Refusal:
        """Append an entry and return its index.

        The proposal has succeeded if the entry applied at that index has the current term.
        """
        if (refusal := self._proposal_refusal()) is not None:
            return refusal
        size = entry_size(Entry(0, 0, data))
        if self._unapplied_bytes and (
            self._unapplied_bytes + size > self._settings.max_uncommitted_bytes
        ):
            return Refusal.LOG_FULL
        return self._append(data)

    def report_unreachable(self, follower: ReplicaId) -> None:
        """Stop streaming entries to a follower that the host cannot reach, and probe it instead."""
        progress = self._followers.get(follower)
        if progress is not None and progress.state is Flow.REPLICATE:
            progress.probe(progress.match_index, at_once=False)

    def pause(self, followers: Sequence[ReplicaId]) -> None:
        """Stop sending entries to `followers`, and resume sending to all other followers.

        A paused follower still gets heartbeats. To Raft, it looks as if its appends were lost.
        """
        for follower, progress in self._followers.items():
            progress.is_paused = follower in followers

    def report_snapshot(self, follower: ReplicaId, index: int | None) -> None:
        """Resume probing a follower after the host has tried to send it a snapshot.

        `index` is the index of the delivered snapshot, or None if the transfer failed.
        """
        progress = self._followers.get(follower)
        if progress is not None and progress.state is Flow.SNAPSHOT:
            previous = progress.next_index - 1 if index is None else index
            progress.probe(min(previous, self._log.last_index), at_once=False)

    def _proposal_refusal(self) -> Refusal | None:
        """Return why this replica cannot accept a proposal now, or None if it can."""
        if self.role is not Role.LEADER:
            return Refusal.NOT_LEADER
        if self.transfer_target is not None or not self._log.configuration.is_voter(self.id):
            return Refusal.TRANSFERRING
        return None

    def _append(self, data: bytes = b"", configuration: Configuration | None = None) -> int:
        entry = Entry(self._log.last_index + 1, self.term, data, configuration)
        self._log.append((entry,))
        self._unapplied_bytes += entry_size(entry)
        self._must_replicate = True
        return entry.index

    def _replicate(self, follower: ReplicaId, progress: Progress) -> None:
        """Send a follower as many entries as flow control allows, or ask for a snapshot for it."""
        log, settings = self._log, self._settings
        while not progress.is_paused:
            previous = progress.next_index - 1
            has_entries = previous < log.last_index and progress.has_room(settings)
            has_commit = (
                settings.announce_commits
                and progress.state is Flow.REPLICATE
                and progress.sent_commit_index < min(log.commit_index, previous)
            )
            if not (has_entries or has_commit or progress.is_append_due):
                return
            if progress.next_index < log.first_index:
                # A snapshot is expensive, so it is sent only to a follower that responds.
                if progress.is_active:
                    progress.await_snapshot()
                    self._events.append(SnapshotNeeded(follower, self.term))
                return
            entries: Sequence[Entry] = ()
            size = 0
            if has_entries:
                entries, size = log.entries(
                    previous + 1, log.last_index + 1, settings.max_append_bytes
                )
            append = Append(
                self.term,
                previous,
                log.term(previous),
                tuple(entries),
                log.commit_index,
                progress.match_index,
            )
            self._messages.append((follower, append))
            progress.sent(len(entries), size, log.commit_index)

    def _on_response(
        self,
        now: int,
        sender: ReplicaId,
        response: AppendAccepted | AppendRejected | HeartbeatResponse,
    ) -> None:
        progress = self._followers.get(sender)
        if progress is None:
            return
        progress.is_active = True
        progress.last_heard_ns = now
        match response:
            case HeartbeatResponse():
                self._on_heartbeat_response(progress, response)
            case AppendAccepted():
                progress.accepted(response.index, self._log.first_index)
                is_behind = progress.next_index <= self._log.last_index
                self._must_replicate |= is_behind or self._settings.announce_commits
                if sender == self.transfer_target:
                    self._hand_over_if_caught_up()
                if response.index > self._log.commit_index:
                    self._advance_commit(now)
            case AppendRejected():
                self._on_rejected(sender, progress, response)

    def _on_heartbeat_response(self, progress: Progress, response: HeartbeatResponse) -> None:
        if progress.retries_on_response and progress.state is not Flow.SNAPSHOT:
            progress.retries_on_response = False
            progress.is_append_due = self._must_replicate = True
        if response.read_round > progress.read_round:
            progress.read_round = response.read_round
            self._confirm_reads()

    def _on_rejected(self, sender: ReplicaId, progress: Progress, response: AppendRejected) -> None:
        """Probe the follower at an earlier index, skipping what its hint rules out (paper 5.3)."""
        if response.hint_index < response.match_index <= progress.match_index:
            # The follower had acknowledged more before the rejected message was even sent.
            self._events.append(EntriesLost(sender, response.match_index))
        elif progress.expects_rejection(response.index):
            previous = self._log.last_possible_match(response.hint_index, response.hint_term)
            progress.probe(previous, at_once=True)
            self._must_replicate = True

    def _advance_commit(self, now: int) -> None:
        """Commit the highest entry of this term that a quorum has synced (paper 5.4.2)."""
        log = self._log
        matches = {follower: each.match_index for follower, each in self._followers.items()}
        matches[self.id] = log.synced_index
        index = quorum_value(log.configuration, matches)
        if index > log.commit_index and index >= self.term_start_index:
            log.commit(index)
            self._must_replicate |= self._settings.announce_commits
            self._choose_spares(now)
            self._confirm_reads()
            self._continue_change(now)

    def _choose_spares(self, now: int) -> None:
        """Mark as spares the voters that the last commit did not need, to batch their entries.

        If another follower stalls, the spares get the entries when their delay is over, form the
        next quorum, and so take its place. A follower that is catching up does not become a spare.
        """
        log, delay_ns = self._log, self._settings.spare_delay_ns
        if not delay_ns or self.transfer_target is not None or log.configuration.is_joint:
            return
        for follower, progress in self._followers.items():
            if (
                not progress.is_spare
                and progress.match_index < log.commit_index < progress.next_index
                and progress.state is Flow.REPLICATE
                and follower in log.configuration.voters
            ):
                # A spare's late answer may have made this commit, but cannot make the next one.
                spares = [each for each, its in self._followers.items() if its.is_spare]
                if blocks_quorum(log.configuration, (*spares, follower)):
                    continue
                progress.is_spare = True
                if self._spares_due_ns is None:
                    self._spares_due_ns = self._next_spare_batch_at(now)

    def _next_spare_batch_at(self, now: int) -> int:
        """Return when the spares' next batch is due: the next multiple of `spare_delay_ns`.

        All groups of a host use the same periods, so their batches share frames and syncs.
        """
        delay_ns = self._settings.spare_delay_ns
        return now - now % delay_ns + delay_ns

    def release_due_spares(self, now: int) -> None:
        """Send the spares their batched entries if the batching period is over.

        The spares stay spares if the other voters have committed all of these entries. Otherwise
        all followers compete for the next commit.

        `wake` calls this too. A host that calls it before `take_output` is not woken for the first
        entry after a quiet period.
        """
        if self._spares_due_ns is None or now < self._spares_due_ns:
            return
        spares = {each: its for each, its in self._followers.items() if its.is_spare}
        self._release_spares()
        last_index = self._log.last_index
        if self._log.commit_index < last_index:
            return
        for follower, progress in spares.items():
            if progress.next_index > last_index:
                continue
            self._replicate(follower, progress)
            if progress.state is Flow.REPLICATE and progress.next_index > last_index:
                progress.is_spare, self._spares_due_ns = True, self._next_spare_batch_at(now)

    def _release_spares(self) -> None:
        """Turn all spares back into ordinary followers, which are sent each entry at once."""
        self._spares_due_ns = None
        for progress in self._followers.values():
            if progress.is_spare:
                progress.is_spare, self._must_replicate = False, True

    # Membership changes

    def change_configuration(
        self, voters: Iterable[ReplicaId], learners: Iterable[ReplicaId] = ()
    ) -> int | Refusal:
        """Start a change to the given members, and return the index of its first entry.

        If the voters differ, that entry is a joint configuration, and whoever leads when
        it is committed appends the final one. `change_pending` holds until that is committed.
        """
        if (refusal := self._proposal_refusal()) is not None:
            return refusal
        target = Configuration.of(voters, learners)
        if not target.is_valid:
            return Refusal.INVALID_CONFIGURATION
        if self.change_pending or not self.has_committed_in_term:
            return Refusal.CHANGE_PENDING
        return self._append_configuration(self.configuration.towards(target))

    def _append_configuration(self, configuration: Configuration) -> int:
        index = self._append(configuration=configuration)
        self._release_spares()
        # A new member has had no chance to respond, so it passes the next quorum check.
        self._track_members(is_active=True)
        return index

    def _track_members(self, *, is_active: bool) -> None:
        """Keep a `Progress` for each other member, and drop those of removed members.

        Replication to a new member starts at the leader's last entry.
        """
        self._followers = {
            member: self._followers.get(member) or Progress(self._log.last_index, is_active)
            for member in self.configuration.members
            if member != self.id
        }

    def _continue_change(self, now: int) -> None:
        """Continue a membership change once its latest configuration is committed (paper 6).

        After the joint configuration, the leader appends C_new. If C_new does not have the leader
        as a voter, the leader then hands over and steps down.
        """
        log = self._log
        if log.configuration_index > log.commit_index or not self.has_committed_in_term:
            return
        current = log.configuration
        if current.is_joint:
            if self.transfer_target is None:
                self._append_configuration(current.leave_joint())
        elif self.id not in current.voters:
            # Handing over spares the group an election timeout without a leader.
            successor = max(current.voters, key=lambda voter: self._followers[voter].match_index)
            self._release_spares()
            for follower, progress in self._followers.items():
                self._replicate(follower, progress)
            self._messages.append((successor, TimeoutNow(self.term)))
            self._become_follower(now, self.term)

    # Leadership transfer

    def transfer_leadership(self, now: int, target: ReplicaId) -> Refusal | None:
        """Transfer leadership to the voter `target` once it has the whole log (thesis 3.10).

        Proposals are refused meanwhile. The attempt ends after one election timeout, or
        when the leader names itself as the target.
        """
        if self.role is not Role.LEADER:
            return Refusal.NOT_LEADER
        if target == self.id:
            self._cancel_transfer(now)
        elif target not in self.configuration.voters:
            return Refusal.NOT_A_VOTER
        elif target != self.transfer_target:
            self.transfer_target = target
            self._transfer_deadline_ns = now + self._settings.election_timeout_ns
            self._release_spares()
            self._hand_over_if_caught_up()
        return None

    def _hand_over_if_caught_up(self) -> None:
        target = self.transfer_target
        if target is not None and self._followers[target].match_index == self._log.last_index:
            self._messages.append((target, TimeoutNow(self.term)))

    def _cancel_transfer(self, now: int) -> None:
        self.transfer_target = None
        self._continue_change(now)

    # Reads

    def read_index(self) -> int | Refusal:
        """Begin a linearizable read, and return its round (thesis 6.4).

        `ReadConfirmed` says when it may be served. All reads until the next `take_output`
        share one round of heartbeats. A leader that steps down drops its open rounds.
        """
        if self.role is not Role.LEADER:
            return Refusal.NOT_LEADER
        self._is_read_waiting = True
        return self._read_round + 1

    def _start_read_round(self) -> None:
        self._is_read_waiting = False
        self._read_round += 1
        for voter in self._other_voters():
            self._send_heartbeat(voter, self._followers[voter])
        self._confirm_reads()

    def _confirm_reads(self) -> None:
        """Emit `ReadConfirmed` for the latest read round that a quorum has acknowledged.

        The commit index is at least what it was when those reads began, so using the
        present one is as safe, and needs no queue of reads.
        """
        if self._confirmed_round == self._read_round or not self.has_committed_in_term:
            return
        rounds = {follower: each.read_round for follower, each in self._followers.items()}
        rounds[self.id] = self._read_round
        confirmed = quorum_value(self.configuration, rounds)
        if confirmed > self._confirmed_round:
            self._confirmed_round = confirmed
            self._events.append(ReadConfirmed(confirmed, self._log.commit_index))


def _names_future_term(message: RaftMessage | InstallSnapshot) -> bool:
    """Whether the message's term is one that a pre-candidate only proposes (thesis 9.6)."""
    if isinstance(message, VoteResponse):
        return message.pre_vote and message.granted
    return isinstance(message, VoteRequest) and message.pre_vote
