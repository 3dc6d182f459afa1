"""The core of one peer: its state machines combined into one, which does no I/O.

A *step* is one external input: a local command, a frame from a peer, or a wake-up. Within it,
events of one machine become commands of others (`routing.py`) through a bounded queue, never
recursively. Everything that a step persists is one atomic record; the step's effects wait until
that record is durable (`gate.py`).

A driver, real or simulated, does three things: it feeds inputs in, writes
`take_records` and confirms with `recorded`, and carries out `take_outward`.

Any exception that a remote message causes is a bug in this code. If the peer stopped, one message
could stop every peer, and do so again after each restart. So the message is dropped, and its author
is ignored until this peer restarts.

Invariants:
    no-endless-step: a step handles a bounded number of internal events.
    snapshot-at-rest: a snapshot is taken only when every record is durable.
"""

import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from mesh.core import waiting_skills
from mesh.core.admission import Admission, Admitted, described
from mesh.core.bulk.repeats import REPEATED, Repeats
from mesh.core.bulk.traffic import SESSION_BITS, BulkTraffic
from mesh.core.commands import (
    Announce,
    JoinTogether,
    LinkClosed,
    LinkOpened,
    LinkUnanswered,
    MeasurePaths,
    ShowSoftware,
    TwoWayChanged,
)
from mesh.core.cut_barrier import CutBarrier
from mesh.core.deadlines import Deadlines
from mesh.core.events import CommandRefused
from mesh.core.framing import FrameOrder
from mesh.core.gate import Gate
from mesh.core.machines import make_machines
from mesh.core.offers import marks_seen
from mesh.core.outward import Outward, outward_of
from mesh.core.reachability import Reachability
from mesh.core.records import StepRecord, decode_records, encode_entries
from mesh.core.relay import Path, Relay
from mesh.core.relay_messages import KINDS as RELAY_KINDS
from mesh.core.relay_messages import Relayed
from mesh.core.replica_rights import RESTRICTED_KINDS, EarlyMessages, needs_right
from mesh.core.routing import (
    AUCTION,
    BLOBS,
    BOARD,
    CLOCK,
    COMMANDS,
    GOSSIP,
    INTERNAL,
    MACHINE_OF,
    PARTITION_NEWS,
    PARTITIONS,
    RECORD_KINDS,
    ROUTED,
    TASKS,
    Routed,
    route,
    shares_refused,
    shares_seen,
)
from mesh.core.settings import CoreSettings
from mesh.core.two_way_links import TwoWayLinks
from mesh.core.version_barrier import VersionBarrier
from protocols.blackboard.commands import CloseSegment, WriteBoard
from protocols.blackboard.events import EntriesChanged
from protocols.effects import Blame, Broadcast, Effect, Emit, Perform, Persist, Send
from protocols.errors import Malformed, Refused, StorageCorrupt
from protocols.gossip.commands import Advertise, Contact, DataMoved, Join
from protocols.gossip.events import AnsweredIndirectly, PeerRevoked
from protocols.gossip.messages import Ack, MemberRecord
from protocols.identity import Keyring
from protocols.lags import Lags
from protocols.machine import MILLISECOND_NS, NEVER, Instant, Now
from protocols.majority_clock import ClockHeard, TimeSkipped
from protocols.partitions.events import RouteChanged
from protocols.partitions.storage.store import Store
from protocols.signals import (
    ContactResumed,
    CredentialRenewed,
    MemberDown,
    MemberForgotten,
    MemberSuspected,
    MemberUp,
    PeersBlocked,
    PeersWithdrawn,
    SkillAdvert,
)
from protocols.tasks.commands import HostSkills, SetName, StopStartingJobs
from protocols.tasks.events import AgentsJudged
from protocols.tasks.skills.adverts import advertised, with_lacking_labels
from protocols.versions import ActiveVersion, Software
from protocols.voting.disclosure import WITH_INPUT, may_disclose
from protocols.wire import Signed, Verified, decode_frame, encode, tag_of

STEP_LIMIT = 100_000
"""Internal events and commands in one step; more can only be a loop between machines."""
LINKS_LIMIT = 4096
"""The most peers whose frame order is remembered. The oldest entry is evicted first."""
OBSERVED = frozenset(
    (
        MemberUp,
        MemberDown,
        MemberForgotten,
        MemberSuspected,
        EntriesChanged,
        AnsweredIndirectly,
        PeerRevoked,
        PeersBlocked,
        PeersWithdrawn,
        AgentsJudged,
        RouteChanged,
    )
)
DATED = frozenset((TASKS, AUCTION, BLOBS, PARTITIONS))
"""The machines that get the majority's date. The others report or compare the hosts' own clocks."""
DIRECT, RELAYED, BULK = range(3)
"""How a message has come: on its sender's link, in an envelope, or in pieces."""


class NotRestored(StorageCorrupt):
    """A machine cannot restore its state from its records in the journal.

    Attributes:
        machine: The name of that machine.
        restored: The names of the machines that were restored before it.
    """

    def __init__(self, machine: str, restored: tuple[str, ...], error: Exception) -> None:
        super().__init__(f"{machine} cannot restore its state from the journal: {described(error)}")
        self.machine = machine
        self.restored = restored


class PeerCore:
    """One peer's state machines, with admission for their inputs and a gate for their outputs.

    Attributes:
        gossip, auction, tasks, blobs, board, voting, log, partitions: the machines, for queries.
        clock: says which date tasks go by, and whose clocks are wrong.
        labels: the labels that this peer advertises.
        trust: who may vouch for peers, and who is revoked; for queries too.
        version: says which formats may be written.
        lags: says how far the data for and from each peer is behind.
    """

    def __init__(
        self,
        settings: CoreSettings,
        keyring: Keyring,
        credential: bytes,
        root: bytes,
        boot: int,
        rng: random.Random,
        entropy: Callable[[int], bytes],
        compile_schema: Callable[[bytes], Callable[[object], str | None]],
        store: Store,
        board_store: Store | None = None,
    ) -> None:
        """Create a core, with all its randomness, keys and stores injected.

        Args:
            settings: the machines' parameters.
            keyring: signs as this peer.
            credential: this peer's encoded credential chain.
            root: the mesh's root public key.
            boot: how often this peer has started; repeats only on an older copy of its disk.
            rng: the one source of randomness, seeded once and logged.
            entropy: `entropy(n)` gives n secret bytes.
            compile_schema: turns a JSON Schema into a check (`schemas.compile_schema`).
            store: where replicas of partitions are kept.
            board_store: where the blackboard is kept; without one, it is in memory.
        """
        self.peer = keyring.peer
        self.boot = boot
        self.version = ActiveVersion(settings.software.written)
        self.lags = Lags()
        self._heard_at: dict[bytes, Instant] = {}
        """When the last frame came from each peer. It is bounded together with `_orders`."""
        machines = make_machines(
            settings, keyring, credential, root, boot, rng, entropy, compile_schema, store,
            self.version, board_store, self.lags, self._heard_at,
        )  # fmt: skip
        self.gossip, self.auction, self.tasks, self.board, self.voting, self.log = machines[:6]
        self._machines, self.blobs = machines.by_name(), machines.blobs
        self.partitions, self.clock = machines.partitions, machines.clock
        self.tasks.await_join()
        self.trust = self.gossip.trust
        self._admission = Admission(self.trust, keyring)
        self._retention_ms = settings.tasks.runs_age_ns // MILLISECOND_NS
        self._tasks_on_partitions = settings.tasks_on_partitions
        self._barrier = VersionBarrier(settings.software, self.version, self.gossip)
        self._backups, self._cut_barrier = machines.backups, CutBarrier()
        self._early = EarlyMessages()
        self._gate = Gate()
        self._repeats = Repeats(self.gossip.overlay)
        self._deadlines = Deadlines(self._machines)
        self._queue: deque[tuple[str, bool, Any]] = deque()
        self._announced = Announce("", "")
        self._skills: tuple[SkillAdvert, ...] = ()
        self._declared: HostSkills | None = None
        """The skills that this peer's agents declare. Their circuit breakers may allow fewer."""
        self._hosted = HostSkills(())
        self._shown_as_host: MemberUp | None = None
        self._left: tuple[tuple[str, str], ...] = ()
        """The skills that this peer leaves to others, because it has withdrawn or they are
        blocked."""
        self._must_review_hosts = False
        self.labels: tuple[str, ...] = ()
        self._orders: dict[bytes, FrameOrder] = {}
        relay_rng = random.Random(rng.getrandbits(64))
        self._bulk = BulkTraffic(rng.getrandbits(SESSION_BITS), self.lags, self.gossip.overlay)
        self._relay = Relay(keyring, boot, relay_rng, self.gossip, self._bulk)
        self._two_way = TwoWayLinks(
            self.peer, self.gossip, self._relay.linked, self.partitions.is_listed, self._heard_at
        )
        self._shown_relays: tuple[bytes, ...] = ()
        self._reachability = Reachability()
        self._now = Now(0, 0)
        self._paused_after_ns = settings.gossip.paused_after_ns
        self._date: Now | None = None
        """The time of this step with the majority's date, or None if that has to be worked out."""

    # Restart.

    def restore(self, records: Iterable[bytes], now: Now) -> None:
        """Rebuild the machines from the journal. Call this once, before any other method.

        Raises:
            StorageCorrupt: A record cannot be restored. `restoring.py` starts without such records.
        """
        self.take_back(decode_records(records, RECORD_KINDS), now)
        if self.board.unread:
            raise StorageCorrupt(self.board.unread[0][1])

    def take_back(self, by_machine: Mapping[str, list[msgspec.Struct]], now: Now) -> None:
        """Restore each machine from the decoded records that it has persisted.

        Raises:
            NotRestored: A machine has rejected its records. This core is then unusable.
        """
        self._begin_step(now)
        restored: list[str] = []
        for name, machine in self._machines.items():
            self._deadlines.stale[name] = None
            if name not in by_machine:
                continue
            try:
                machine.restore(by_machine[name], self.clock.date(now) if name in DATED else now)
            except Exception as error:
                if machine is self.board and isinstance(error, StorageCorrupt):
                    raise  # Its store is damaged, so no record is to blame.
                raise NotRestored(name, tuple(restored), error) from error
            restored.append(name)
        self.partitions.restore((), now)
        self.tasks.restore_partition_count(self.partitions.count)
        self._read_waiting_skills()
        self._stop_if_revoked()
        self._end_step(now)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the durable state as records that replace all earlier records."""
        assert not self._gate.has_pending_records, "a snapshot while records are pending"
        for name, machine in self._machines.items():
            for record in machine.snapshot():
                yield encode_entries(((name, record),))

    # Steps.

    def submit(self, command: msgspec.Struct, now: Now) -> None:
        """Run one step for a local command.

        Raises:
            Refused: A machine has refused the command, which has changed nothing. A step that
                closed the blackboard's open segment may have come before it.
        """
        if type(command) is not TimeSkipped:  # It explains a jump before that is noticed.
            self._begin_step(now)
        match command:
            case Announce():
                self._announced = command
                self._enqueue([(TASKS, SetName(command.name))])
                self._enqueue([(name, self._myself()) for name in (PARTITIONS, BLOBS)])
                self._advertise()
            case JoinTogether():
                met = tuple(self._admitted_records(command.records, now))
                self._enqueue([(GOSSIP, Join(command.contacts, met))])
            case ShowSoftware():
                self._barrier.change(command.software)
                self._advertise()
            case HostSkills():
                self._host(command)
            case LinkOpened():
                self._bulk.restart(command.peer)
                self._link_opened(command.peer, now)
            case LinkClosed():
                self._link_closed(command, now)
            case TwoWayChanged():
                self._two_way.changed(command, now.monotonic_ns)
            case MeasurePaths():
                self._relay.measure(now.monotonic_ns)
            case LinkUnanswered():
                self._relay.link_unanswered(command.peer, now.monotonic_ns)
            case TimeSkipped():
                self._absorb(CLOCK, self.clock.submit(command, self._enter(CLOCK, now)))
                if self.tasks.timers():
                    date = self._enter(TASKS, now)
                    self._absorb(TASKS, self.tasks.skip_time(command.duration_ns, date))
            case CredentialRenewed():
                self._enqueue(route(command))
            case _:
                name = COMMANDS[type(command)]
                if type(command) is WriteBoard and self._close_segment_for(command, now):
                    self._end_step(now)
                try:
                    effects = self._machines[name].submit(command, self._enter(name, now))
                except Refused:
                    self._gate.touched.clear()  # Nothing has changed, and this was no step.
                    raise
                self._absorb(name, effects)
        self._end_step(now)

    def receive(self, link: bytes, frame: bytes, now: Now) -> None:
        """Run one step for a frame from an authenticated peer. Its contents never cause an error.

        Raises:
            StorageCorrupt: the store of the partitions is damaged.
        """
        self._begin_step(now)
        if link == self.peer or self._admission.is_deaf_to(link):
            return
        try:
            decoded = decode_frame(frame)
        except Malformed as error:
            self._blame(link, f"malformed frame: {error}")
            self._end_step(now)
            return
        order = self._orders.get(link)
        if order is None:
            if len(self._orders) >= LINKS_LIMIT:
                oldest = next(iter(self._orders))
                del self._orders[oldest]
                self._heard_at.pop(oldest, None)
            order = self._orders[link] = FrameOrder()
        if not order.is_new(decoded):
            return
        self._heard_at[link] = now.monotonic_ns
        for data in decoded.messages:
            self._receive_message(link, data, now, DIRECT)
        if link in self._two_way.silent:
            self._two_way.heard(link, now.monotonic_ns)
        self._end_step(now)

    def wake(self, now: Now) -> None:
        """Run one step for all timers that are due at `now`."""
        if self.gossip.overlay.is_sparse and (due := self.deadline()):  # 0 means "at once".
            self.gossip.note_lateness(max(0, now.monotonic_ns - max(due, self._now.monotonic_ns)))
        self._begin_step(now)
        for name in self._deadlines.due(now.monotonic_ns):
            self._absorb(name, self._machines[name].wake(self._enter(name, now)))
        self._bulk.wake(now.monotonic_ns)
        if self._relay.due <= now.monotonic_ns:
            self._relay.wake(now.monotonic_ns)
        if self._two_way.due <= now.monotonic_ns:
            self._two_way.wake(now.monotonic_ns)
        self._end_step(now)

    def deadline(self) -> Instant | None:
        """Return when to call `wake`, which is the earliest deadline of all machines, or None."""
        least = self._deadlines.least()
        stalls = self._bulk.deadline() if any(self._bulk.work) else None
        if self._relay.due < least:
            least = self._relay.due
        if self._two_way.due < least:
            least = self._two_way.due
        if stalls is not None and stalls < least:
            return stalls
        return least if least < NEVER else None

    # What the driver takes out.

    @property
    def has_pending_records(self) -> bool:
        """Whether records wait to be written, or to be confirmed."""
        return self._gate.has_pending_records

    @property
    def must_sync(self) -> bool:
        """Whether a record that waits to be written must be synced to disk, which takes longer."""
        return self._gate.must_sync

    @property
    def has_proposals(self) -> bool:
        """Whether commits wait for `ProposeCommits`, or else for a wake-up that is due now."""
        return self.partitions.has_proposals

    def take_records(self) -> tuple[StepRecord, ...]:
        """Remove and return the records to write, in order. Confirm them with `recorded`."""
        return self._gate.take_records()

    def recorded(self, number: int) -> None:
        """Tell the core that all records up to `number` are durable."""
        self._gate.recorded(number)

    def take_outward(self) -> list[Outward]:
        """Return the outputs that may leave now: transmissions first, then the rest in order."""
        ready, bulk, relay = self._gate.take_ready(), self._bulk, self._relay
        barrier = self._barrier
        if barrier.has_version and (barrier.held or (ready and barrier.may_have_to_wait(ready))):
            ready = barrier.release(ready, self._now.monotonic_ns)
        if self._backups.cut is not None or self._cut_barrier.held:
            ready = self._cut_barrier.release(ready, self._backups.cut is not None)
        if not ready and not any(bulk.work) and not relay.is_active:
            return []
        outward = outward_of(ready, self.gossip.alive, bulk, self._now.monotonic_ns)
        if relay.is_active or relay.outbound_only:
            return relay.divert(outward, self._now.monotonic_ns)
        return outward

    # Queries.

    @property
    def software(self) -> Software:
        """This peer's release, agents and mesh version."""
        return self._barrier.software

    def contact(self, peer: bytes) -> Contact | None:
        """Return a peer's addresses and transport key, or None if gossip does not know them."""
        known = self.gossip.contact(peer)
        if known is None or known.curve is None:
            return None
        return Contact(known.peer, known.door, known.curve, known.data_port)

    def relay_for(self, peer: bytes) -> bytes:
        """Return the member that carries the messages for a peer, or no bytes if none does."""
        return self._relay.relay_for(peer)

    @property
    def paths(self) -> Mapping[bytes, Path]:
        """The members' latest answers to probes of their paths; see `MeasurePaths`."""
        return self._relay.paths

    def hosted_skills(self) -> list[str]:
        """The skills of this peer's own agents, as ``name@version``."""
        return [f"{skill.name}@{skill.version}" for skill in self._skills]

    def sick_skills(self) -> list[str]:
        """Return the hosted skills whose agents cannot work now, as ``name@version``."""
        return [f"{skill.name}@{skill.version}" for skill in self._skills if skill.sick]

    def check(self) -> None:
        """Assert the invariants of all machines."""
        for machine in self._machines.values():
            machine.check()
        self._deadlines.check()
        self._relay.check()
        self._two_way.check()
        self._bulk.check()

    def check_deadlines(self) -> None:
        """Assert that the cached deadlines equal those that the machines and their parts report."""
        self._deadlines.check()
        self.tasks.check_deadlines()

    # Inside a step.

    def _begin_step(self, now: Now) -> None:
        if self.clock.observe(now):
            self._deadlines.stale[CLOCK] = None
        idle_ns = now.wall_ns - self._now.wall_ns
        self._now, self._date = now, now if self.clock.is_plain else None
        if idle_ns > self._paused_after_ns and self.gossip.is_unaware(now) and self.gossip.alive():
            # This step may start a task before gossip has reported the freeze.
            self._enqueue([(TASKS, ContactResumed())])
            self._end_step(now)

    def _enter(self, name: str, now: Now) -> Now:
        """Let a machine take part in the step, so its deadline may change. Return its time."""
        self._gate.touched[name] = self._deadlines.stale[name] = None
        if name in DATED:
            if self._date is None:
                self._date = self.clock.date(now)
            return self._date
        if name == CLOCK:
            self._date = None
        elif name == GOSSIP:
            self._barrier.level.clear()
        return now

    def _admitted_records(
        self, records: Iterable[Signed], now: Now
    ) -> Iterator[Verified[MemberRecord]]:
        """Yield those member records that would be admitted if their authors had sent them."""
        for record in records:
            try:
                admitted = self._admission.admit(record.author, encode(record), now, bulk=False)
            except Malformed as error:
                self._blame(record.author, f"malformed message: {error}")
                continue
            is_record = admitted is not None and admitted.kind is MemberRecord
            if admitted and is_record and self._barrier.admits(record.author, admitted):
                yield admitted.message

    def _hear_clock(self, peer: bytes, ack: Ack, now: Now) -> None:
        heard = ClockHeard(peer, ack.nonce, ack.wall_ms * MILLISECOND_NS)
        if 0 < heard.wall_ns < NEVER // 2 and self.clock.is_news(heard, now):
            self._enqueue([(CLOCK, heard)])

    def _link_opened(self, peer: bytes, now: Now) -> None:
        if self.gossip.contact(peer) is not None:
            self._relay.link_opened(peer, now.monotonic_ns)
            self._two_way.link_opened(peer, now.monotonic_ns)
        self._enqueue(self._reachability.link_opened(peer))

    def _link_closed(self, command: LinkClosed, now: Now) -> None:
        self._relay.link_failed(command.peer)
        if command.refused and command.peer in self._relay.outbound_only:
            return  # Its address may be another host's here, or this host's own.
        if self.gossip.contact(command.peer) is None:
            return  # The peer has been forgotten, and the machines must not learn of it again.
        self._relay.link_closed(command.peer)
        if not command.refused:
            self._relay.doubt(command.peer, b"", now.monotonic_ns)
        # A process that answers through a relay is there, whatever refuses the link.
        if not self._relay.relay_for(command.peer):
            self._enqueue(self._reachability.link_closed(command))
            if command.refused:
                self.lags.forget(command.peer)

    def _receive_message(self, link: bytes, data: bytes | msgspec.Raw, now: Now, way: int) -> None:
        try:
            admitted = self._admission.admit(link, data, now, way == BULK)
        except Malformed as error:
            self._blame(link, f"malformed message: {error}")
            return
        isolated = self._admission.isolated
        if admitted is None or (isolated and (link in isolated or admitted.author in isolated)):
            return
        if not self._barrier.admits(link, admitted):
            return
        name = MACHINE_OF.get(admitted.kind)
        if name is None and admitted.kind in RELAY_KINDS:
            if way == DIRECT:
                self._receive_for_relay(link, admitted.message, now)
        elif self._relay.origins and way == DIRECT and self._is_overtaken(link, name):
            return
        elif admitted.kind in RESTRICTED_KINDS:
            self._deliver_restricted(admitted, now, may_wait=way != BULK)
        elif name is not None:
            self._deliver(name, link, admitted, now)
            if admitted.kind is Ack:
                self._hear_clock(link, admitted.message, now)
            elif admitted.kind is MemberRecord:
                for early in self._early.take(admitted.author, now.monotonic_ns):
                    self._deliver_restricted(early, now, may_wait=False)
        elif way != BULK:
            self._receive_for_bulk(link, admitted.message, now)

    def _deliver_restricted(self, admitted: Admitted, now: Now, may_wait: bool) -> None:
        """Deliver a message that only a replica may send, if its sender may hold replicas."""
        sender = admitted.author
        has_right = self.gossip.may_hold_replicas(sender)
        if has_right or not needs_right(admitted):
            self._deliver(MACHINE_OF[admitted.kind], sender, admitted, now)
        elif has_right is not None:
            self._blame(sender, f"it may not hold replicas, and sent {tag_of(admitted.kind)}")
        elif may_wait:
            self._early.add(admitted, now.monotonic_ns)

    def _is_overtaken(self, link: bytes, name: str | None) -> bool:
        """Return whether a direct message is older than relayed ones, and so must be dropped.

        Gossip is exempt. It needs no order, and it brings the news that the sender has restarted.
        """
        return name != GOSSIP and self._relay.is_superseded(link)

    def _receive_for_relay(self, link: bytes, message: msgspec.Struct, now: Now) -> None:
        if not isinstance(message, Relayed):
            self._relay.receive(link, message, now.monotonic_ns)
            return
        origin, is_mine = message.origin, message.target == self.peer
        # An envelope comes from its origin to a relay, and from there to its target.
        if origin == self.peer or is_mine == (origin == link):
            return
        try:
            if not self._admission.admits_envelope(
                link, message, self.gossip.record_of(origin), now
            ):
                return
        except Malformed as error:
            self._blame(link, f"malformed message: {error}")
            return
        if is_mine:
            self._open_envelope(link, message, now)
        else:
            self._relay.forward(message)

    def _open_envelope(self, link: bytes, envelope: Relayed, now: Now) -> None:
        origin = envelope.origin
        was_direct = not self._relay.relay_for(origin)
        try:
            messages = self._relay.open(link, envelope, now.monotonic_ns)
        except Malformed as error:
            self._blame(origin, f"malformed message: {error}")
            return
        if was_direct and self._relay.relay_for(origin):
            self._enqueue(self._reachability.link_opened(origin))
            if origin not in self._relay.outbound_only:
                self._two_way.doubt(origin, now.monotonic_ns)
        for data in messages:
            self._receive_message(origin, data, now, RELAYED)

    def _receive_for_bulk(self, link: bytes, message: msgspec.Struct, now: Now) -> None:
        whole, answer = self._bulk.receive(link, message, now.monotonic_ns)
        if answer is not None:
            self._gate.touched["core"] = None
            self._gate.add("core", Send(link, answer, prompt=True), prompt=True)
        if whole is None and self.lags.has_moved(link, now.monotonic_ns):
            self._enqueue([(GOSSIP, DataMoved(link))])
        if whole is not None:
            self._receive_message(link, whole, now, BULK)

    def _deliver(self, name: str, link: bytes, admitted: Admitted, now: Now) -> None:
        time = self._enter(name, now)
        try:
            effects = self._machines[name].receive(link, admitted.author, admitted.message, time)
            self._absorb(name, effects)
            if self._queue:
                self._drain(now)
        except StorageCorrupt:
            raise  # this peer's disk is at fault, not the sender
        except Exception as error:  # noqa: BLE001  # a bug, told by `Blame`; see the module
            self._queue.clear()
            # Whoever signed it, not who passed it on: else one bad record, which all
            # members relay, would turn them all against each other.
            self._admission.isolate(admitted.author, str(error))
            self._blame(
                admitted.author,
                f"isolated: its {admitted.kind.__name__} broke {name}: {described(error)}",
            )

    def _absorb(self, name: str, effects: tuple[Effect, ...]) -> None:
        if not effects:
            return
        if self._barrier.has_inactive_formats:
            self._barrier.check_formats(effects)
        add = self._gate.add
        for effect in effects:
            if type(effect) is Send:
                if effect.to == self.peer:
                    message = effect.message
                    self._queue.append((MACHINE_OF[type(message)], True, message))
                elif (type(effect.message) in WITH_INPUT and self._is_withheld(effect)) or (
                    type(effect.message) in REPEATED
                    and self._repeats.is_too_soon(effect, self._now.monotonic_ns)
                ):
                    continue
                elif effect.ahead:
                    self._gate.add_ahead(name, effect)
                else:
                    add(name, effect, effect.prompt)
            elif type(effect) is Emit:
                event = effect.event
                if type(event) in OBSERVED:
                    self._observe(event)
                if type(event) in ROUTED and (
                    self._tasks_on_partitions or type(event) not in PARTITION_NEWS
                ):
                    self._enqueue(route(event))
                if type(event) not in INTERNAL:
                    add(name, effect, False)
            elif type(effect) is Persist:
                self._gate.persist(name, effect)
            else:
                add(name, effect, type(effect) is Broadcast and effect.prompt)

    def _close_segment_for(self, write: WriteBoard, now: Now) -> bool:
        """Close the blackboard's open segment if a write depends on it, and return whether so."""
        if not (self.board.has_open_segment and self.board.must_close_for(write, now)):
            return False
        self._absorb(BOARD, self.board.submit(CloseSegment(), self._enter(BOARD, now)))
        return True

    def _is_withheld(self, send: Send) -> bool:
        limit, message = self.gossip.hosting_limit(send.to), send.message
        return isinstance(message, WITH_INPUT) and not may_disclose(message, send.to, limit)

    def _enqueue(self, routed: Iterable[Routed]) -> None:
        for name, command in routed:
            self._queue.append((name, False, command))

    def _drain(self, now: Now) -> None:
        taken = 0
        while self._queue:
            taken += 1
            assert taken <= STEP_LIMIT, "machines answer each other without end"
            name, is_message, payload = self._queue.popleft()
            machine, time = self._machines[name], self._enter(name, now)
            if is_message:
                self._absorb(name, machine.receive(self.peer, self.peer, payload, time))
                continue
            try:
                if type(payload) is WriteBoard:
                    self._close_segment_for(payload, now)
                self._absorb(name, machine.submit(payload, time))
            except Refused as refusal:
                kind = type(payload).__name__
                self._absorb(name, (Emit(CommandRefused(name, kind, refusal.message)),))
                self._enqueue(shares_refused(payload))

    def _end_step(self, now: Now) -> None:
        if self._queue:
            self._drain(now)
        if self._must_review_hosts:
            self._must_review_hosts = False
            if self._declared is not None and self._left_to_others(self._hosted) != self._left:
                self._host(self._declared)
                self._drain(now)
        if self._two_way.jobs or self._two_way.relays != self._shown_relays:
            self._follow_two_way_links(now)
        self._gate.end_step()

    def _follow_two_way_links(self, now: Now) -> None:
        two_way = self._two_way
        if two_way.relays != self._shown_relays:
            self._shown_relays = two_way.relays
            self._enqueue([(name, self._myself()) for name in (PARTITIONS, BLOBS)])
            self._advertise()
            self._drain(now)
        for job in two_way.jobs:
            self._gate.touched["core"] = None
            self._gate.add("core", Perform(job), prompt=True)
        two_way.jobs.clear()

    def _blame(self, peer: bytes, offence: str) -> None:
        self._gate.touched["core"] = None
        self._gate.add("core", Blame(peer, offence), prompt=True)

    # What this peer says of itself.

    def _host(self, declared: HostSkills) -> None:
        self._declared = declared
        self._hosted = self.tasks.as_judged(with_lacking_labels(declared))
        self._left = self._left_to_others(self._hosted)
        left = tuple(dict.fromkeys((*self._left, *self._hosted.left_to_others)))
        command = msgspec.structs.replace(self._hosted, left_to_others=left)
        self._skills, self.labels = advertised(command), command.labels
        self._enqueue([(TASKS, command)])
        # Under load, a workflow's slots change several times a second, and no advert has them.
        if (myself := self._myself()) != self._shown_as_host:
            self._shown_as_host = myself
            self._enqueue((name, myself) for name in (AUCTION, PARTITIONS, BLOBS))
            self._advertise()

    def _left_to_others(self, hosted: HostSkills) -> tuple[tuple[str, str], ...]:
        """Return the skills that others can run, if this peer has withdrawn or they are blocked.

        Peers that could leave a skill to this one in turn do not count, or nobody might keep it.
        A blocked skill is left even if some calls need this peer, because those wait either way.
        """
        troubles, specs = self.partitions.troubles, []
        unable = troubles.withdrawn
        if self.peer in unable:
            # Its versions stay together, because a call prefers one that is not sick.
            needed = {
                advert.name
                for advert in advertised(hosted)
                if not self.tasks.has_stand_ins(advert, hosted.labels, unable)
            }
            specs = [spec for spec, _ in hosted.skills if spec.name not in needed]
        elif self.peer in troubles.blocked:
            unable += troubles.blocked
            specs = [
                spec for spec, _ in hosted.skills if (spec.name, spec.version) in hosted.blocked
            ]
            # A call that names this peer or its labels could otherwise get an older version.
            specs = [spec for spec in specs if not self.tasks.has_other_version(spec)]
        return tuple(
            (spec.name, spec.version)
            for spec in specs
            if any(host not in unable for host in self.tasks.healthy_hosts(spec))
        )

    def _myself(self) -> MemberUp:
        name, door = self._announced.name, self._announced.door
        return MemberUp(
            self.peer, name, door, 0, self.boot, self._skills, self.labels,
            is_outbound_only=bool(self._shown_relays),
        )  # fmt: skip

    def _advertise(self) -> None:
        mine = self._announced
        if mine.door:
            said = Advertise(
                mine.name, mine.door, self._skills, self.labels, mine.data_port, self.software,
                self._shown_relays, self._retention_ms,
            )  # fmt: skip
            self._enqueue([(GOSSIP, said)])

    def _observe(self, event: msgspec.Struct) -> None:
        """Update the core's own parts after an event of a kind in `OBSERVED`."""
        self._reachability.observe(event)
        at = self._now.monotonic_ns
        if type(event) in (MemberUp, MemberDown, PeersBlocked, PeersWithdrawn):
            self._must_review_hosts = True
        if isinstance(event, AgentsJudged) and self._declared is not None:
            self._host(self._declared)
        elif isinstance(event, MemberUp):
            self._relay.member_up(event.peer, event.is_outbound_only)
            self._two_way.member_up(event.peer, at)
        elif isinstance(event, MemberSuspected):
            if self.gossip.has_dealings(event.peer, at):
                self._two_way.doubt(event.peer, at)
        elif isinstance(event, MemberDown):
            self._relay.member_down(event.peer, at)
            self._two_way.member_down(event.peer, at)
            self._bulk.forget(event.peer)
        elif isinstance(event, MemberForgotten):
            self._admission.forget(event.peer)
            self._relay.forget(event.peer)
            self._two_way.forget(event.peer, at)
            self._orders.pop(event.peer, None)
            self._bulk.forget(event.peer)
        elif isinstance(event, AnsweredIndirectly):
            self._relay.doubt(event.peer, event.helper, at)
            self._two_way.doubt(event.peer, at)
        elif isinstance(event, EntriesChanged):
            self._enqueue((TASKS, seen) for seen in marks_seen(event, self.board))
            self._enqueue(shares_seen(event))
            if waiting_skills.may_have_changed(event):
                self._read_waiting_skills()
        elif isinstance(event, RouteChanged):
            self._enqueue([(CLOCK, event)])
        elif isinstance(event, PeerRevoked):
            self._stop_if_revoked()

    def _read_waiting_skills(self) -> None:
        seen = waiting_skills.read(self.board, self.gossip.hosting_limit)
        if seen.specs or self.tasks.waiting_skills:
            self._enqueue([(TASKS, seen)])

    def _stop_if_revoked(self) -> None:
        """Start no more work from this step on. The process takes a while longer to end."""
        if self.peer in self.trust.outcasts:
            self._enqueue([(TASKS, StopStartingJobs())])
