"""The blackboard's state machine, which routes each input to the parts of this package.

    a client's write   `local_writes` turns `edits` into `ops`, and signs them as a segment --.
    a member's ops     `remote_writes` verifies them, and checks for forks -------------------|
                       `store` holds an op back until its causal context is known <-----------'
                       `replica` keeps the live ops, and `crdts` computes their values

All of that is stored in `rows`, which `write_behind` moves to disk. The other parts are:

- `pushes` sends new ops to the members, in a large mesh over a tree.
- `anti_entropy` fetches the ops that this peer lacks, `short_digests` finds them in a large mesh,
  and `repair` fixes the differences that version vectors cannot show.
- `garbage_collection` drops the tombstones that every member has, as `proposals` show.
- `retirement` keeps old chains out of vectors, and `retired_lists` fetches those that differ.
- `change_feed` tells readers what has changed.
- `receipts` make a write count once although it was tried at several peers, `resets` keep a deleted
  sum deleted, and `turns` keep an abandoned write from replacing a newer one.
- `catch_up` lets a reader wait for the ops that another peer had seen, and `freshness` makes all
  readers wait while the whole copy is behind.

See docs/design/blackboard.md.
"""

import itertools
import random
from collections.abc import Callable, Iterable, Iterator
from functools import partial

import msgspec

from protocols.blackboard import records
from protocols.blackboard.change_feed import Change, ChangeFeed, Prefix
from protocols.blackboard.commands import (
    CloseSegment,
    CopyUsed,
    RoomMeasured,
    RowsWritten,
    WriteBoard,
)
from protocols.blackboard.events import EntriesChanged
from protocols.blackboard.key_versions import KeyVersions
from protocols.blackboard.log.partial_groups import Group, partial_group
from protocols.blackboard.log.segments import Segment
from protocols.blackboard.log.version_vectors import Chain, prefixes_of
from protocols.blackboard.messages import (
    FANOUT,
    AskBatches,
    AskDelta,
    AskDigest,
    AskHashes,
    AskOps,
    AskOwn,
    AskRetired,
    AskSignatures,
    AskSketch,
    AskStatement,
    AskWriters,
    BoardDigest,
    BucketsShown,
    BucketSums,
    Delta,
    DigestShown,
    ForkShown,
    Frontier,
    FrontierShown,
    Hashes,
    Own,
    ProposalShown,
    Push,
    RetiredShown,
    ShortDigest,
    SignaturesShown,
    Sketch,
    Stored,
    WritersShown,
)
from protocols.blackboard.parameters import (
    EVENT_KEYS_LIMIT,
    MEMBERS_LIMIT,
    BoardParameters,
)
from protocols.blackboard.storage.rows import RowStore
from protocols.blackboard.store import Store
from protocols.blackboard.sync.anti_entropy import AntiEntropy
from protocols.blackboard.sync.catch_up import CatchUp
from protocols.blackboard.sync.freshness import RESUMED, Freshness
from protocols.blackboard.sync.garbage_collection import GarbageCollector
from protocols.blackboard.sync.proposals import Proposals
from protocols.blackboard.sync.repair import Repair
from protocols.blackboard.sync.retired_lists import (
    ANSWER,
    DIGEST,
    STATEMENT,
    Completion,
    RetiredLists,
)
from protocols.blackboard.sync.roster import Roster
from protocols.blackboard.sync.shared_clock import SharedClock
from protocols.blackboard.sync.short_digests import ShortDigests
from protocols.blackboard.sync.statements import Statements, decode_statement
from protocols.blackboard.sync.vector_tree import bucket_of
from protocols.blackboard.update_view import UpdateView
from protocols.blackboard.values.attempts import REMOVING
from protocols.blackboard.values.crdts import Entry
from protocols.blackboard.values.policies import CompileSchema, Policies, Policy
from protocols.blackboard.values.replica import Replica, Rights
from protocols.blackboard.write_behind import WriteBehind
from protocols.blackboard.writes.local_writes import LocalWrites
from protocols.blackboard.writes.pushes import Pushes
from protocols.blackboard.writes.quota import Quota
from protocols.blackboard.writes.remote_writes import RemoteWrites
from protocols.blackboard.writes.restart_check import RestartCheck
from protocols.blackboard.writes.writers import Writers
from protocols.board_view import KeysChanged
from protocols.effects import Effect
from protocols.errors import Malformed
from protocols.identity import Keyring
from protocols.lags import Lags
from protocols.machine import MILLISECOND_NS, Instant, Now
from protocols.neighbours import Everybody, Overlay
from protocols.outbox import Outbox
from protocols.signals import (
    LEFT,
    AwaitVector,
    ContactLost,
    ContactResumed,
    CredentialRenewed,
    DepartureLearned,
    DrainsKnown,
    JoinBegun,
    MemberDown,
    MemberForgotten,
    MemberSuspected,
    MemberUp,
    NeighboursChanged,
)
from protocols.trust import Trust


class Blackboard:
    """The blackboard of one peer. Implements `protocols.machine.Machine`."""

    def __init__(
        self,
        keyring: Keyring,
        credential: bytes,
        parameters: BoardParameters,
        rng: random.Random,
        trust: Trust,
        compile_schema: CompileSchema,
        disk: RowStore | None = None,
        disk_epoch: int = 0,
        is_unaware: Callable[[Now], bool] = lambda _: False,
        is_sole_voter: Callable[[], bool] = lambda: False,
        lags: Lags | None = None,
        is_direct: Callable[[bytes], bool] = lambda _: True,
        is_leader: Callable[[], bool] = lambda: False,
        credential_of: Callable[[bytes], bytes | None] = lambda _: None,
        overlay: Overlay | None = None,
        is_outbound_only: Callable[[], bool] = lambda: False,
    ) -> None:
        """Build the parts of the blackboard for the peer with this keyring and credential chain.

        `compile_schema` compiles the JSON Schemas of policies; see `policies.CompileSchema`.
        Without a `disk`, the whole blackboard stays in memory and in the journal. `disk_epoch`
        changes whenever the journal may have lost writes, or is 0 if that is unknown. `is_unaware`
        and `is_direct` come from `Gossip`, and `is_sole_voter` and `is_leader` from
        `Partitions`. `credential_of` gives the credential in a member's record. Without an
        `overlay` all members are neighbours.
        """
        lags = Lags() if lags is None else lags
        self._me = keyring.peer
        self._credential_of = credential_of
        self._outbox = outbox = Outbox()
        self._members = members = dict[bytes, None]()
        """The live members, in the order in which they came up. The parts share this dict."""
        self._overlay = overlay = Everybody(members) if overlay is None else overlay
        self._clock = clock = SharedClock(members, overlay)
        self._writers = writers = Writers(keyring, credential, trust, members, outbox)
        self.replica = Replica(Rights(writers.roles_of))
        self._store = store = Store(self.replica, parameters.retire_above)
        self._policies = policies = Policies(self.replica, compile_schema, writers.own_roles)
        self._write_behind = WriteBehind(store, policies, disk, parameters)
        self.quota = quota = Quota(parameters, self.replica, self._write_behind)
        self._remote_writes = remote_writes = RemoteWrites(keyring, store, quota, writers, outbox)
        self._anti_entropy = anti_entropy = AntiEntropy(
            parameters, rng, store, remote_writes, writers, clock, members, outbox, lags,
            is_direct, overlay,
        )  # fmt: skip
        self._roster = roster = Roster(self._me, parameters, writers, trust, members, outbox)
        self._lists = lists = RetiredLists(
            parameters, rng, store.retirement, members, overlay, outbox
        )
        self._proposals = Proposals(
            keyring, parameters, rng, store, clock, lists, members, roster.met, overlay, outbox
        )
        self._statements = Statements(
            keyring, parameters, rng, store, roster, members, overlay, outbox
        )
        self._collector = collector = GarbageCollector(
            parameters, store, roster, self._proposals, clock, members, outbox
        )
        self._repair = Repair(
            self._me, parameters, rng, store, remote_writes, anti_entropy, collector,
            self._statements, outbox,
        )  # fmt: skip
        self.freshness = Freshness(
            self._me, store, anti_entropy, self._repair, remote_writes.refused, outbox, is_unaware,
            is_sole_voter, overlay,
        )  # fmt: skip
        self.pushes = Pushes(rng, members, outbox, is_leader, overlay, is_outbound_only)
        self._short_digests = ShortDigests(
            parameters, rng, store, writers, anti_entropy, clock, overlay, outbox,
            self.pushes.is_busy,
        )  # fmt: skip
        self.catch_up = CatchUp(
            self._me, store, anti_entropy, outbox, self.freshness, self._short_digests, overlay
        )
        self.removed = store.removed
        place = rng.randbytes(8)
        self.replica.salt = int.from_bytes(place) >> 2
        self._feed = ChangeFeed(store, place)
        self.key_versions = KeyVersions(store, clock, anti_entropy, self.catch_up, self.freshness)
        self.updates = UpdateView(self.replica, self.key_versions, clock, roster)
        self._restart = RestartCheck(parameters, members, overlay, outbox, disk_epoch != 0)
        self._local_writes = LocalWrites(
            keyring, parameters, rng, store, quota, policies, members, outbox, disk_epoch,
            self.key_versions.must_yield, self.pushes, self._restart,
        )  # fmt: skip
        self._position = 0
        self.unread: list[tuple[msgspec.Struct, str]] = []
        """The journal records that the last restart could not replay, each with the reason."""
        self._wake_at: Instant | None = None
        """When the next entry expires, or the replica has more background work to do."""

    # Steps.

    @property
    def next_expiry_ms(self) -> int:
        """The time on the shared clock at which the next op expires, or 0 if none does."""
        return self._store.next_end_ms

    @property
    def forked(self) -> tuple[bytes, ...]:
        """The writers that this peer can prove have signed two conflicting segments."""
        return tuple(self._remote_writes.forks)

    @property
    def has_open_segment(self) -> bool:
        """Whether writes have been accepted that readers do not see until `CloseSegment`."""
        return self._local_writes.open is not None

    def must_close_for(self, command: WriteBoard, now: Now) -> bool:
        """Return whether `CloseSegment` has to come before a write, which depends on that segment.

        It is a command of its own, because a write that is refused must change nothing.

        Raises:
            Refused: BadKey.
        """
        self._clock.step(now)
        return self._local_writes.must_close_for(command, self._clock.shared(now))

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Handle a local command, such as a write or a change of membership, and return effects.

        Raises:
            Refused: The write is not possible, and nothing has changed.
        """
        if self._local_writes.open is not None and type(command) is not WriteBoard:
            self._local_writes.close(now)
        match command:
            case WriteBoard():
                self._clock.step(now)
                with self.replica.rows:
                    self._local_writes.write(command, self._clock.shared(now))
                self._anti_entropy.compare_soon(now.monotonic_ns)
                if self._short_digests.due is not None:
                    self._short_digests.copy_changed(now.monotonic_ns)
                if any(edit.action in REMOVING for edit in command.edits):
                    self.pushes.copy_used(now.monotonic_ns)  # A delete needs the latest ops.
                if self._local_writes.open is not None and self._outbox.is_empty:
                    return ()  # Nothing is applied until the segment closes, which is due at once.
            case CloseSegment():
                pass
            case CopyUsed():
                self.pushes.copy_used(now.monotonic_ns)
            case AwaitVector():
                self.pushes.awaited(self.catch_up.writers_of(command.vector), now.monotonic_ns)
                self.catch_up.wait_for(command.vector, now.monotonic_ns)
            case RowsWritten():
                if (portion := self._write_behind.written()) is not None:
                    self._outbox.perform(portion)
            case RoomMeasured():
                self.quota.disk_bytes = command.limit_bytes
            case CredentialRenewed():
                self._writers.renewed(command.credential, now.wall_ns)
            case MemberUp():
                self.pushes.end_batches(command.peer)  # It may have restarted unnoticed.
                self._member_up(command.peer, now)
                self.freshness.member_up(command.peer, now)
            case NeighboursChanged():
                self._local_writes.neighbours_changed(command.added)
                self._greet(command.added, now)
            case JoinBegun():
                self.freshness.start(command, now)
            case ContactLost():
                self.freshness.hears_nobody = command.is_lost
            case ContactResumed():
                self.freshness.hears_nobody = False
                self.freshness.begin(RESUMED, now)
            case MemberSuspected():
                self.freshness.member_silent(command.peer)
                self.pushes.member_silent(command.peer)
            case DrainsKnown():
                self._roster.drained(peer for peer, _ in command.boots)
                for peer, _ in command.boots:
                    self.freshness.member_left(peer)
            case MemberDown():
                self._member_down(command.peer, now, has_left=command.reason == LEFT)
                self.freshness.member_down(command, now)
            case DepartureLearned():
                self._member_down(command.peer, now, has_left=True)
                self.freshness.member_left(command.peer)
            case MemberForgotten():
                self.freshness.member_forgotten(command.peer, command.may_return)
                self._roster.forget_revoked()
                self._statements.forget(command.peer)
                if command.peer not in self._roster.met:
                    self._proposals.forget(command.peer)
                self._remote_writes.forget_link(command.peer)
                self._writers.forget(command.peer, self._needs_credentials_of)
            case _:
                raise AssertionError(f"{type(command).__name__} is no command of the blackboard")
        return self._finish_input(now)

    def _member_up(self, peer: bytes, now: Now) -> None:
        if peer == self._me or peer in self._members or len(self._members) >= MEMBERS_LIMIT:
            return
        self._writers.member_up(peer, self._credential_of(peer))
        self._members[peer] = None
        self._roster.member_up(peer, now)
        self._proposals.member_up()
        self._local_writes.member_up(peer)

    def _greet(self, added: tuple[bytes, ...], now: Now) -> None:
        """Show new neighbours the evidence of forks, and compare version vectors with them."""
        added = tuple(peer for peer in added if peer in self._members)
        for peer in added:
            self._remote_writes.show_forks(peer)
        self._anti_entropy.neighbours_changed(added, now)
        if self._overlay.forwards:
            self._short_digests.neighbours_changed(added, now)
        self.freshness.neighbours_changed(now)

    def _member_down(self, peer: bytes, now: Now, has_left: bool) -> None:
        self._members.pop(peer, None)
        self._clock.forget(peer)
        self._writers.member_down(peer)
        self._local_writes.member_down(peer)
        self.pushes.member_down(peer)
        self._anti_entropy.member_down(peer)
        self._lists.member_down(peer)
        if has_left:
            self._roster.member_left(peer, now)
        else:
            self._roster.member_down(peer, now)
        self._repair.member_down(peer)

    def _needs_credentials_of(self, peer: bytes) -> bool:
        """Return whether a peer is a member, has ever written, or still delays collection."""
        has_written = peer in self._store.chains.generations
        return peer in self._members or has_written or peer in self._roster.met

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Handle a message from the blackboard of the peer `link`, and return the effects."""
        at = now.monotonic_ns
        if self._local_writes.open is not None and type(message) is not Stored:
            self._local_writes.close(now)
        match message:
            case Push():
                is_reconciled = message.is_reconciled
                is_trusted = is_reconciled and self._repair.takes_by_hash(link)
                is_news = self._overlay.forwards and not is_reconciled
                kept = self._remote_writes.take(
                    link, message.parts, at, is_reconciled, is_trusted, is_news
                )
                if message.is_ack_wanted:
                    self._remote_writes.acknowledge(link, kept)
                self._anti_entropy.compare_soon(at)
                self.pushes.received(len(kept), at)
            case AskBatches():
                self.pushes.take_request(link, message, at)
            case Stored():
                self._local_writes.stored(message.generation, message.last)
            case BoardDigest():
                self._take_digest(link, message, None, now)
            case ShortDigest():
                self._take_short_digest(link, message, now)
            case BucketSums():
                self._short_digests.take_sums(link, message)
            case BucketsShown():
                repair = self._repair
                is_resetting = repair.is_resetting or repair.is_reset_to(self._anti_entropy.source)
                self._short_digests.take_buckets(link, message, now, may_ask=not is_resetting)
            case AskDigest():
                self.freshness.answer(link, message, now)
            case DigestShown():
                self._take_digest(link, message.digest, message, now)
            case AskRetired():
                self._lists.answer(link, message)
            case RetiredShown():
                self._lists.take(link, message, now)
            case AskDelta():
                self._anti_entropy.answer(link, message)
            case Delta():
                is_trusted = self._repair.is_reset_to(link)
                session = self._anti_entropy.take_delta(link, message, now, is_trusted)
                if is_trusted and session is not None and not session.is_partial:
                    self._repair.compare_for_reset(link, session.left_out, now)
            case WritersShown():
                self._writers.take(link, message, now.wall_ns)
            case AskWriters():
                self._writers.answer(link, message)
            case AskOwn():
                last = self._store.last_number(link, message.generation)
                self._outbox.send(link, Own(message.generation, last))
            case Own():
                self._local_writes.take_own(link, message, now)
            case ForkShown():
                self._remote_writes.take_fork(link, message)
            case FrontierShown():
                self._take_statement(link, message, now)
            case AskStatement():
                self._statements.answer(link, now)
            case ProposalShown():
                self._proposals.take_proposal(link, message, now)
            case SignaturesShown():
                if self._proposals.take_signatures(link, message, now):
                    self._collector.look_at(at)
            case AskSignatures():
                self._proposals.answer(link, message, now)
            case AskSketch():
                self._repair.answer_sketch(link, message)
            case Sketch():
                self._repair.take_sketch(link, message)
            case AskHashes():
                self._repair.answer_hashes(link, message)
            case Hashes():
                self._repair.take_hashes(link, message)
            case AskOps():
                self._repair.answer_ops(link, message)
        self._local_writes.avoid_used_numbers(now)
        return self._finish_input(now)

    def _take_digest(
        self, link: bytes, digest: BoardDigest, answer: DigestShown | None, now: Now
    ) -> None:
        self._clock.heard(link, digest.wall_ms, now)
        is_busy = self._anti_entropy.is_asking(now.monotonic_ns) or self._repair.is_resetting
        if is_busy and answer is None and not self._store.retirement.has_retired(digest.retired):
            return  # This peer cannot pull from the member now, and a newcomer has much to compare.
        then = partial(self._compare_digest, link, digest, answer)
        self._lists.complete(link, DIGEST if answer is None else ANSWER, digest.retired, then, now)

    def _compare_digest(
        self,
        link: bytes,
        digest: BoardDigest,
        answer: DigestShown | None,
        retired: Completion,
        now: Now,
    ) -> None:
        digest = retired.applied_to(digest)
        if answer is not None:
            self.freshness.take_answer(link, msgspec.structs.replace(answer, digest=digest))
        own = prefixes_of(digest.vector).get((self._me, self._local_writes.generation), 0)
        self._local_writes.covered(self._local_writes.generation, own)
        may_ask = self._repair.check_digest(link, digest, now)
        self._anti_entropy.take_digest(link, digest, now, may_ask)

    def _take_statement(self, link: bytes, shown: FrontierShown, now: Now) -> None:
        if (said := self._statements.read(link, shown)) is not None:
            then = partial(self._count_statement, said)
            self._lists.complete(link, STATEMENT, said.retired, then, now)

    def _count_statement(self, said: Frontier, retired: Completion, now: Now) -> None:
        link, said = said.author, retired.applied_to(said)
        if self._statements.count(said, now):
            # It may be the last one that a reset needs, so do not wait for the next digest.
            digest = BoardDigest(said.vector, said.floor, said.live, retired=said.retired)
            if self._repair.check_digest(link, digest, now) and self._repair.is_reset_to(link):
                self._anti_entropy.take_digest(link, digest, now, may_ask=True)

    def _take_short_digest(self, link: bytes, digest: ShortDigest, now: Now) -> None:
        own = (self._me, self._local_writes.generation)
        differing = self._short_digests.take_digest(link, digest, now)
        if bucket_of(own) // FANOUT not in differing and (state := self._store.chains.get(own)):
            self._local_writes.covered(own[1], state.known.prefix)

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Run the timers that are due in all parts, and return their effects."""
        self._clock.step(now)  # The wall clock may have been set.
        self._local_writes.close(now)
        self._local_writes.wake(now)
        if self.pushes.due is not None and self.pushes.due <= now.monotonic_ns:
            self.pushes.send_batch()
        self._anti_entropy.wake(now)
        self._proposals.wake(now)
        self._statements.wake(now.monotonic_ns)
        self._short_digests.wake(now)
        if (due := self._collector.deadline()) is not None and due <= now.monotonic_ns:
            self._local_writes.correct_surplus(self._clock.shared(now))
        with self.replica.rows:
            self._collector.wake(now)
        self._local_writes.rewrite(self._collector.take_to_rewrite(), self._clock.shared(now))
        self._repair.wake(now.monotonic_ns)
        return self._finish_input(now)

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, which is the earliest deadline of any part."""
        dues = (
            self._local_writes.deadline(),
            self.pushes.due,
            self._anti_entropy.deadline(),
            self._short_digests.due,
            self._collector.deadline(),
            self._proposals.deadline(),
            self._repair.deadline(),
            self.catch_up.deadline(),
            self.freshness.deadline(),
            self._write_behind.deadline(),
            self._wake_at,
        )
        return min((due for due in dues if due is not None), default=None)

    def _finish_input(self, now: Now) -> tuple[Effect, ...]:
        """After any input, settle omissions, expire ops, report changes, and return effects."""
        store, replica = self._store, self.replica
        promoted: list[bytes] = []
        if learned := self._writers.promoted:
            self._writers.promoted = {}
            self._remote_writes.take_parked(learned, now.monotonic_ns)
            promoted = [writer for writer in learned if writer in store.chains.generations]
        if self._remote_writes.news or self._remote_writes.new_forks:
            self._forward(now.monotonic_ns)
        for writer in promoted:
            store.reapply(writer)
        for (writer, generation), first, last in store.settle_omissions():
            self._outbox.persist(records.SpanPassed(writer, generation, first, last))
        self._collector.schedule(now.monotonic_ns)
        self._clock.step(now)
        wall_ms = now.wall_ns // MILLISECOND_NS + self._clock.ahead_ms
        ends_ms = store.expire(wall_ms)
        self._wake_at = None
        if ends_ms is not None:
            self._wake_at = now.monotonic_ns + max(0, ends_ms - wall_ms) * MILLISECOND_NS
        for prefix in self._policies.take_remasked(replica.changed, wall_ms, bool(promoted)):
            replica.touch_under(prefix)
        if replica.has_work:
            replica.work()
            if replica.has_work:
                self._wake_at = now.monotonic_ns
        keys = replica.take_changed()
        if keys:
            position = replica.position
            first, count = self._position + 1, position - self._position
            self._position = position
            shown = tuple(keys[:EVENT_KEYS_LIMIT])
            self._outbox.emit(EntriesChanged(shown, first, count, len(keys) > len(shown)))
            if watched := self.key_versions.watched_among(keys):
                self._outbox.emit(KeysChanged(watched))
        self.catch_up.finish_input(now)
        self.freshness.finish_input(now)
        effects = self._outbox.take()
        return effects + self._write_behind.end_step(effects, now)

    def _forward(self, now: Instant) -> None:
        """Pass on new evidence of forks to the neighbours, and new segments to the branches."""
        remote_writes = self._remote_writes
        forks, remote_writes.new_forks = remote_writes.new_forks, []
        for shown in forks:
            for peer in self._overlay.neighbours():
                self._outbox.send(peer, shown)
        news, remote_writes.news = remote_writes.news, {}
        if news and self._overlay.forwards:
            for link, parts in news.items():
                self.pushes.forward(link, parts, now)
            self._short_digests.copy_changed(now)

    # Questions.

    @property
    def is_on_disk(self) -> bool:
        """Whether the entries are in the store on disk, so that a journal snapshot omits them."""
        return self.replica.rows.store is not None

    def roles_of(self, writer: bytes) -> tuple[str, ...]:
        """Return the roles in a writer's credentials, also if it is no longer a member."""
        return self._writers.roles_of(writer)

    def rehearse(self, command: WriteBoard, wall_ms: int) -> None:
        """Check a write without applying it, and raise `Refused` if it would fail now."""
        self._local_writes.rehearse(command, self._to_shared_ms(wall_ms))

    def read(self, key: str, wall_ms: int) -> Entry | None:
        """Return the entry at a full key, or None if absent. Times are by this peer's clock."""
        entry = self.replica.read(key, self._to_shared_ms(wall_ms))
        return None if entry is None else self._in_local_time(entry)

    def policy_for(self, key: str, wall_ms: int) -> Policy | None:
        """Return the policy that applies to a full key at this peer's time `wall_ms`, or None."""
        rule = self._policies.rule_for(key, self._to_shared_ms(wall_ms))
        return None if rule is None else rule.policy

    def scan(
        self, prefix: str, wall_ms: int, after: str = "", limit: int = 1000, size: int = 0
    ) -> list[Entry]:
        """Return up to `limit` entries under a prefix, in key order; see `Replica.scan`."""
        found = self.replica.scan(prefix, self._to_shared_ms(wall_ms), after, limit, size)
        return (
            found if not self._clock.ahead_ms else [self._in_local_time(entry) for entry in found]
        )

    def readings(self, prefix: str, wall_ms: int, after: str) -> Iterator[tuple[str, Entry | None]]:
        """Yield each stored key under a prefix, in order, with its entry or None if it is absent.

        Absent keys are included so that the caller can pause during a long run of them.
        """
        for key, entry in self.replica.readings(prefix, self._to_shared_ms(wall_ms), after):
            yield key, entry and self._in_local_time(entry)

    @property
    def ahead_ms(self) -> int:
        """How far the members' shared clock is ahead of this peer's wall clock."""
        return self._clock.ahead_ms

    def _to_shared_ms(self, wall_ms: int) -> int:
        """Convert a time from this peer's clock to the shared clock. 0 stays 0."""
        return wall_ms and wall_ms + self._clock.ahead_ms

    def _in_local_time(self, entry: Entry) -> Entry:
        """Return an entry with its times converted to this peer's clock, for clients."""
        ahead_ms = self._clock.ahead_ms
        if not ahead_ms:
            return entry
        return msgspec.structs.replace(
            entry,
            stamp_ms=max(0, entry.stamp_ms - ahead_ms),
            expires_ms=entry.expires_ms and max(1, entry.expires_ms - ahead_ms),
            part_ends=tuple(each and max(1, each - ahead_ms) for each in entry.part_ends),
        )

    def partial_group(self) -> Group | None:
        """Return a group of edits of which this replica has applied only a part, if any."""
        return partial_group(self._store.chains)

    def cursor(self) -> bytes:
        """Return a cursor of the change feed that points just after the latest change."""
        return self._feed.cursor()

    def changes(
        self, prefix: Prefix, cursor: bytes, limit: int, wall_ms: int, keys: int = 0
    ) -> tuple[list[Change], bytes, bool]:
        """Return the changes under a prefix since `cursor`, the next cursor, and a reset flag.

        See `ChangeFeed.changes`. All times are by this peer's clock.

        Raises:
            Malformed: The cursor is invalid.
        """
        found, seen, is_reset = self._feed.changes(
            prefix, cursor, limit, self._to_shared_ms(wall_ms), keys
        )
        if self._clock.ahead_ms:
            found = [
                msgspec.structs.replace(each, entry=self._in_local_time(each.entry))
                if each.entry
                else each
                for each in found
            ]
        return found, seen, is_reset

    @property
    def position(self) -> int:
        """The position of the latest change in this peer's order of changes."""
        return self.replica.position

    def changed_after(self, position: int) -> Iterable[tuple[str, int]]:
        """Return (key, position) of each key changed or removed after a position of this boot."""
        return self._feed.changed_after(position, 0, "")

    def tells_all_after(self, position: int) -> bool:
        """Return whether `changed_after` can still report every key removed after `position`."""
        return self._feed.tells_all_after(position)

    def begun(self, cursor: bytes) -> bytes:
        """Convert a cursor into one for this peer's order of changes; see `ChangeFeed.from_start`.

        Raises:
            Malformed: The cursor is invalid.
        """
        return self._feed.from_start(cursor)

    def knows(self, writer: bytes, generation: int, sequence: int) -> bool:
        """Return whether this peer has applied the op with this dot, or one that supersedes it."""
        return self._store.chains.knows(writer, generation, sequence)

    def digest(self) -> BoardDigest:
        """Return the summary of this replica that anti-entropy would send, without a wall time."""
        return self._anti_entropy.digest(is_reply_wanted=False, now=Now(0, 0))

    def prefixes(self) -> dict[Chain, int]:
        """Return, for each chain, the sequence number up to which this peer knows every op."""
        return self._store.chains.prefixes()

    def segments(self) -> Iterator[Segment]:
        """Yield every signed segment of which this peer still stores an op."""
        return self._store.chains.segments()

    # Disk.

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """Yield the journal records that, with the store on disk, rebuild this blackboard."""
        yield from self._journal_only()
        yield from self._write_behind.snapshot()

    def _journal_only(self) -> Iterator[msgspec.Struct]:
        for credentials in self._writers.known.values():
            for credential in credentials:
                yield records.WriterKnown(credential)
        if self._local_writes.generation:
            yield self._local_writes.record()
        yield from self._restart.snapshot()
        for fork in self._remote_writes.forks.values():
            yield records.ForkKept(fork.one, fork.other)
        yield from self._roster.snapshot()

    def export(self, snapshot: RowStore | None = None) -> Iterator[msgspec.Struct]:
        """Return records that rebuild the whole blackboard as it is now, for a backup.

        The machine may take further steps while they are read, if `snapshot` is a snapshot of the
        store that was taken now. The records include this peer's credential, because a backup needs
        its roles too.
        """
        first = [records.WriterKnown(self._writers.own_credential), *self._journal_only()]
        rows = self.replica.rows
        return itertools.chain(first, self._store.records(rows.copy_onto(snapshot or rows.store)))

    def restore(self, written: Iterable[msgspec.Struct], now: Now) -> None:
        """Rebuild the blackboard after a restart, from the journal's records and the store.

        Raises:
            StorageCorrupt: The store is damaged.
        """
        generation = records.GenerationKept(0)  # The one in which this peer wrote last.
        journal = list(written)
        for record in journal:
            try:
                match record:
                    case records.GenerationKept():
                        generation = record
                    case records.RecipientsKept():
                        self._restart.restore(record)
                    case records.WriterKnown():
                        self._writers.restore(record.credential)
                    case records.ForkKept():
                        self._remote_writes.restore_fork(record)
                    case records.FrontierHeard():
                        # Its time is the only record of when its author was last heard from.
                        if (author := decode_statement(record.body).author) != self._me:
                            self._roster.restore(records.MemberAbsent(author, record.wall_ms))
                    case (
                        records.MemberMet()
                        | records.MemberAbsent()
                        | records.MemberStopped()
                        | records.FrontierForgotten()
                    ):
                        self._roster.restore(record)
            except Malformed as error:
                self.unread.append((record, f"on the blackboard: {error}"))
        self._replay(journal)
        self._store.restored()
        self._roster.restored(self._write_behind.written_ms)
        self._policies.take_remasked(
            self.replica.changed, now.wall_ns // MILLISECOND_NS, is_rights_new=True
        )
        for prefix in self._write_behind.remasked():
            self.replica.touch_under(prefix)
        self.replica.take_changed()
        self._position = self.replica.position
        remembered = dict.fromkeys((*self._writers.known, *self._roster.met))
        others = [peer for peer in remembered if peer != self._me]
        self._local_writes.resume(generation, others, now)
        if self.unread and self._local_writes.generation == generation.generation > 0:
            self._local_writes.begin_generation(0, now)  # A backup may have the ops that are lost.
        self._wake_at = now.monotonic_ns  # The first step finds the real time of the next expiry.

    def _replay(self, journal: list[msgspec.Struct]) -> None:
        """Load the store from disk, and apply the journal records that it does not cover."""
        store = self._store
        covered = self._write_behind.open(journal, self.unread)
        for writer in store.chains.generations:
            store.reapply(writer)  # It may have got a role since the store was written.
        for record in journal[covered:]:
            if type(record) in records.OF_STORE:
                try:
                    if covered is not None or not store.is_past(record):
                        store.restore(record, self._me)
                        self._write_behind.note(record)
                except Malformed as error:
                    self.unread.append((record, f"on the blackboard: {error}"))

    def check(self) -> None:
        """Assert the invariants of all parts of the blackboard."""
        self._store.check()
        self._writers.check()
        self._collector.check()
        self._roster.check()
        self._proposals.check()
        self._lists.check()
        self._repair.check()
        self._local_writes.check()
        self._short_digests.tree.check()
        self.pushes.check()
