"""One simulated peer: a production core, driven as the real driver drives it.

Its identity, disk and clocks survive a crash; its core, links and agents do not.

Invariants:
    records-read-back: every record that a peer writes, in a step or in a checkpoint, decodes again.
"""

import random
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

import msgspec

from mesh.core.commands import Announce, LinkClosed, LinkOpened, LinkUnanswered, ShowSoftware
from mesh.core.framing import FrameWriter
from mesh.core.membership.upgrades import version_to_adopt
from mesh.core.outward import Accuse, Execute, Notify, Outward, Transmit
from mesh.core.peer import PeerCore
from mesh.core.records import StepRecord, sort_records
from mesh.core.routing import RECORD_KINDS
from mesh.core.schemas import compile_schema
from mesh.core.settings import CoreSettings
from mesh.core.two_way_links import JOBS as TWO_WAY_JOBS
from protocols.auction.commands import SetPrice
from protocols.blackboard.commands import WriteBoard, WriteRows
from protocols.blackboard.write_behind import LOST
from protocols.blobs.jobs import JOBS as BLOB_JOBS
from protocols.credentials import NO_CURVE
from protocols.errors import Refused, StorageCorrupt
from protocols.gossip.commands import Contact, Join
from protocols.identity import Keyring
from protocols.machine import MICROSECOND_NS, MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.partitions.commands import ProposeCommits, RetireReplicas
from protocols.partitions.storage.store import Write
from protocols.signals import MemberUp
from protocols.tasks.commands import FreezeLocalStore, HostSkills
from protocols.tasks.skill_specs import PlainAgent, SkillSpec
from protocols.versions import Software
from protocols.voting.commands import AskVoter
from simulations.world.blob_files import BlobFiles
from simulations.world.clock import SKEW_MOST_NS, Clocks
from simulations.world.disk import Disk
from simulations.world.hosted_skills import Executor, HostedSkill
from simulations.world.liar import Liar
from simulations.world.network import Network
from simulations.world.observations import (
    AgentsTold,
    DiskForgot,
    PeerStarted,
    PeerStopped,
    VersionStored,
    WriteInterrupted,
)
from simulations.world.process import Timeline
from simulations.world.relay_envelopes import Messages, rewritten, unwrapped
from simulations.world.store import STEADY, SimulatedStore
from simulations.world.store_driver import StoreDriver
from simulations.world.trace import FrameArrived, Kind, RecordsWritten, Tracer, kind_of

COMMIT_NS = 100 * MICROSECOND_NS
"""How long a group commit takes; records of steps made meanwhile wait for the next."""
SLOW_COMMITS = 0.05
SLOW_COMMIT_NS = 4 * MILLISECOND_NS
NOTICED_NS = 5 * MILLISECOND_NS
"""How long it takes at most to notice that the other end of a link is gone."""
DIAL_NS = 3 * SECOND_NS
"""A dial over a cut link is given up after this long."""
WATCHDOG_NS = 10 * SECOND_NS
"""A process whose disk does not answer for so long ends itself; see `mesh/storage/watchdog.py`."""
ADOPTING_NS = 2 * MILLISECOND_NS
"""How long it takes to store a version that a member has shown."""
CHECKPOINT_RECORDS = 400
JOIN_CONTACTS = 3


class Routers(Protocol):
    """The routers between peers, and the two-way links that get past them. See `Nat`."""

    def hides(self, target: bytes, dialler: bytes) -> bool:
        """Return whether a router drops one peer's attempts to dial another."""

    def take(self, peer: "SimulatedPeer", core: PeerCore, job: msgspec.Struct, to: bytes) -> None:
        """Open or close a two-way link."""

    def broke(self, one: bytes, other: bytes) -> bool:
        """End the two-way link between two peers, and return whether there was one."""


class Surroundings(Timeline, Protocol):
    """What a peer needs of the world around it. `World` describes each member."""

    seed: int
    root: bytes
    settings: CoreSettings
    peers: list["SimulatedPeer"]
    by_id: dict[bytes, "SimulatedPeer"]
    network: Network
    faults_rng: random.Random
    tracer: Tracer | None
    checks_wake_ups: bool

    @property
    def nat(self) -> Routers:
        """Who can dial whom."""

    def entropy(self, size: int) -> bytes:
        """Return secret bytes."""

    def executor_for(self, peer: "SimulatedPeer") -> Executor:
        """Return what executes the jobs of a peer that is starting."""

    def deliver(self, sender: "SimulatedPeer", target: "SimulatedPeer", frame: bytes) -> None:
        """Put a frame on the network."""

    def observe(self, peer: "SimulatedPeer", event: msgspec.Struct) -> None:
        """Tell the checkers of an event."""

    def overhear(self, peer: "SimulatedPeer", to: bytes, messages: Messages) -> None:
        """Tell the checkers of messages."""

    def note(self, peer: str, kind: Kind, detail: msgspec.Struct | None = None) -> None:
        """Tell the tracer."""

    def trace(self, peer: "SimulatedPeer", effects: Sequence[Outward]) -> None:
        """Take effects into the digest of the run."""


class SimulatedPeer:
    """One peer: its identity and disk, which survive, and its core, which does not.

    Attributes:
        fuse: where set, how many more effects leave before this process dies.
        fuse_why: what it then dies of.
        starts: how many processes it had. A restored disk's boot counter repeats; this does not.
        is_gone: nobody starts it any more.
        lags_until: until then, the blackboard's messages on its links are lost.
        liar: what kind of adversary it is, if it is one.
        bend: where set, returns what it sends to a peer instead of its core's messages.
        wiretap: where set, is given the sender and the frame before its core is.
        release: what its next process runs, or None for the software of the world's settings.
        machine: what it runs on, perhaps with others; they lose power together.
        address: its first door; it may have moved since.
    """

    def __init__(
        self, world: Surroundings, name: str, keyring: Keyring, credential: bytes, host: str = ""
    ) -> None:
        """A peer that has never been started; without a `host` it has a machine of its own."""
        self._world = world
        self.name = name
        self.machine = host or name
        self.keyring = keyring
        self.credential = credential
        self.peer = keyring.peer
        self.address = self.door = f"sim://{host}:{name}" if host else f"sim://{name}"
        self.disk = Disk(
            SimulatedStore(random.Random(f"{world.seed} {name} store")),
            SimulatedStore(random.Random(f"{world.seed} {name} board"), STEADY),
        )
        self.blobs = BlobFiles()
        self.release: Software | None = None
        self.core: PeerCore | None = None
        self.paused_until: Instant = 0
        self.lags_until: Instant = 0
        self.speed = 1.0
        self.skills: tuple[HostedSkill, ...] = ()
        self.prices: tuple[SetPrice, ...] = ()
        self.sick: tuple[tuple[str, str], ...] = ()
        self.labels: tuple[str, ...] = ()
        self.with_remote_workers: Callable[[HostSkills], HostSkills] = lambda own: own
        self.most_remote_slots = 0
        """The most that its remote workers have had. A grant may be reported after one has left."""
        self.liar: Liar | None = None
        self.bend: Callable[[bytes, Messages], Messages] | None = None
        self.wiretap: Callable[[bytes, bytes], None] | None = None
        self.fuse: int | None = None
        self.fuse_why = "crash"
        self.steps = 0
        self.starts = 0
        self._host_boots = 1
        self._checkpointed = 0
        """The records of its last checkpoint. The next one waits until there are twice as many."""
        self.is_gone = False
        self.links: dict[bytes, FrameWriter] = {}
        self._dialling: dict[bytes, PeerCore] = {}
        """The peers that a dial is waiting for, with the process that dials."""
        self.workers: Executor | None = None
        self._store_driver: StoreDriver | None = None
        self.clocks = Clocks(world.rng.randint(-SKEW_MOST_NS, SKEW_MOST_NS))
        self._group: tuple[StepRecord, ...] = ()
        self._wake_at: Instant | None = None
        self._timed: Instant | None = None
        """The deadline that `_wake_at` was last found for, by the clocks as they run now."""

    @property
    def is_running(self) -> bool:
        """Whether there is a process, and it is not stopped."""
        return self.core is not None and self.paused_until <= self._world.now

    def clock(self) -> Now:
        """What this peer's clocks say. Nobody's wall clock agrees with anybody's."""
        return self.clocks.at(self._world.now)

    def date(self) -> Now:
        """The same with the date that its tasks go by."""
        return self.clock() if self.core is None else self.core.clock.date(self.clock())

    def report(self, event: msgspec.Struct) -> None:
        """Tells the checkers of something that has happened at this peer."""
        self._world.observe(self, event)

    # Its process.

    def start(self, skills: tuple[HostedSkill, ...] | None = None, agents_ns: int = 0) -> None:
        """Starts it, or starts it again from its disk; its agents attach so much later."""
        assert self.core is None, f"{self.name} is running"
        world, store = self._world, self.disk.store
        store.open()
        self.disk.board.open()
        software = self.release or world.settings.software
        if self.disk.version is not None:
            assert self.disk.version <= software.newest, "a real peer would refuse to start"
            software = msgspec.structs.replace(software, active=self.disk.version)
        self._host_boots += self.disk.is_store_a_copy  # A real copy gets a new epoch too.
        core = self.core = PeerCore(
            msgspec.structs.replace(world.settings, disk_epoch=self._host_boots, software=software),
            self.keyring,
            self.credential,
            world.root,
            self.disk.next_boot(),
            random.Random(world.rng.getrandbits(64)),
            world.entropy,
            compile_schema,
            store,
            self.disk.board,
        )
        self._store_driver = StoreDriver(world, self, store, WATCHDOG_NS)
        if skills is not None:
            self.skills = skills
        self.links.clear()
        self.workers = world.executor_for(self)
        self._group = ()
        self._wake_at = None
        self.fuse = None
        self.paused_until = 0
        self.starts += 1
        self.report(PeerStarted(self.disk.boot))
        self.forgot(self.disk.recover())
        try:
            core.restore(self.disk, self.clock())
        except StorageCorrupt as error:
            assert str(error) != LOST, f"board-record-outlives-write: at {self.name}, {error}"
            # It refuses to start, whoever tries; all that it kept is lost to the mesh.
            world.coverage["a damaged journal: the peer refuses to start"] += 1
            self.is_gone = True
            self.forgot(0)
            self.stop("corrupt")
            return
        self.blobs.keep_only([blob for blob, _, _ in core.blobs.listed()])
        if self.disk.is_store_a_copy:
            self.submit(FreezeLocalStore())
            self.submit(RetireReplicas())
        self.submit(Announce(self.name, self.door))
        self.sick = ()
        for price in self.prices:
            self.submit(price)
        if agents_ns:
            world.after(agents_ns, lambda: self.host() if self.core is core else None)
        else:
            self.host()
        others = [other for other in world.peers if other is not self and not other.is_gone]
        contacts = tuple(Contact(o.peer, o.door, NO_CURVE) for o in others[:JOIN_CONTACTS])
        self.submit(Join(contacts))
        if self.core is core:
            core.wake(self.clock())
            self._settle(core)

    def host(self) -> None:
        """Tells the core what its agents offer, and whether they can work."""
        by_key: dict[tuple[str, str], tuple[SkillSpec, int]] = {}
        for each in sorted(self.skills, key=lambda each: each.group is not None):
            spec = each.spec()
            spec, slots = by_key.get(key := (spec.name, spec.version), (spec, 0))
            by_key[key] = (spec, slots + (0 if each.group else each.slots))
        skills = tuple(by_key.values())
        groups = tuple(filter(None, [each.group for each in self.skills]))
        agents = tuple(
            PlainAgent(
                *key, each.agent_name, None, key in self.sick, each.slots * (key not in self.sick),
                declared=each.agent_labels,
            )
            for each in self.skills
            if each.agent_name and not each.group and (key := (each.name, each.spec().version))
        )  # fmt: skip
        own = HostSkills(skills, self.sick, self.labels, groups, agents)
        command = self.with_remote_workers(own)
        self.most_remote_slots = max(self.most_remote_slots, sum(g.slots for g in command.groups))
        self.submit(command)
        self.report(AgentsTold())

    def stop(self, why: str = "crash") -> None:
        """Kill -9: what was not written is lost, and so is everything in memory.

        Of a group that is being written, a prefix is there afterwards; where the power
        fails, nothing of it, and what was written and not synced may be lost as well.
        """
        world = self._world
        if self.core is None:
            return
        if self._group and why != "power":
            kept = world.faults_rng.randint(0, len(self._group))
            if kept < len(self._group) and len(self._group) > 1:
                world.coverage["crash between records"] += 1
            self.disk.append(self._group[:kept], world.now)
        if self.workers is not None and self.workers.handlings:
            world.coverage["crash with handlers running"] += 1
        if self.core.board.has_open_segment:
            world.coverage["crash with a segment open"] += 1
        if self.core.tasks.kept_undecided:
            world.coverage["crash with tasks undecided"] += 1
        if self.disk.store.under_way is not None:
            world.coverage["crash during a write to the store"] += 1
            self.report(WriteInterrupted(self.disk.store.under_way))
        self.disk.store.crash()
        if self.disk.board.under_way is not None:
            world.coverage["crash during a write of the blackboard"] += 1
        self.disk.board.crash()
        self.core = None
        self.workers = None
        self.report(PeerStopped(why))
        if why == "power":
            self._host_boots += 1
            self.forgot(self.disk.lose_power(world.faults_rng), is_synced=False)
            self.blobs.lose_power(world.faults_rng)
        for other in world.peers:
            if other.core is not None and other.links.pop(self.peer, None) is not None:
                # Some notice only after a quick restart.
                world.after(world.faults_rng.randint(1, NOTICED_NS), other.link_broken(self))

    def forgot(self, since: Instant | None, is_synced: bool = True) -> None:
        """Its disk holds nothing any more of what was written since then."""
        if since is not None:
            self._world.coverage["a disk forgets what it held"] += 1
            self.report(DiskForgot(since, is_synced))

    def clocks_changed(self) -> None:
        """Its timers are set anew, by the clocks as they run now."""
        self._timed = None
        if self.core is not None and self.is_running:
            self._wake_at = None
            self._settle(self.core)

    def link_broken(self, gone: "SimulatedPeer") -> Callable[[], None]:
        """A link to `gone` broke; a redial shows whether anybody listens there."""
        core = self.core

        def tell() -> None:
            if self.core is not core or core is None:
                return
            if self.paused_until > self._world.now:
                self._world.at(self.paused_until, tell)
            elif gone.peer not in self.links and not self._world.nat.broke(self.peer, gone.peer):
                is_cut = self._world.network.is_cut(self.peer, gone.peer)
                is_cut = is_cut or self._world.nat.hides(gone.peer, self.peer)
                contact = core.gossip.contact(gone.peer)
                moved = contact is not None and contact.door != gone.door
                self.submit(LinkClosed(gone.peer, (gone.core is None or moved) and not is_cut))

        return tell

    # The driver, as the real one does it.

    def submit(self, command: msgspec.Struct) -> Refused | None:
        """Gives the running core a command; the refusal where it was refused."""
        core = self.core
        assert core is not None, f"{self.name} is not running"
        self.steps += 1
        if self._world.tracer is not None:
            self._world.note(self.name, "command", command)
        try:
            core.submit(command, self.clock())
        except Refused as refusal:
            if type(command) is WriteBoard:  # It may have closed the open segment first.
                self._settle(core)
            return refusal
        self._settle(core)
        return None

    def raise_version(self, version: int) -> None:
        """Stores a higher mesh version and then shows it, as `VersionService` does."""
        core = self.core
        assert core is not None, f"{self.name} is not running"
        if version > core.software.active:
            self.disk.version = version
            self.report(VersionStored(version))
            self.submit(ShowSoftware(msgspec.structs.replace(core.software, active=version)))

    def _learn_version(self, core: PeerCore, member: bytes) -> None:
        if (version := version_to_adopt(core, member)) > core.software.active:
            due = self._world.now + ADOPTING_NS + self.disk.slow_ns
            self._world.at(due, self._adopt, core, version)

    def _adopt(self, core: PeerCore, version: int) -> None:
        if self.core is core and self.is_running:
            self.raise_version(version)
        elif self.core is core:
            self._world.at(self.paused_until, self._adopt, core, version)

    def receive(self, sender: bytes, frame: bytes) -> None:
        """A frame arrives; a stopped process reads it when it goes on."""
        core, world = self.core, self._world
        if core is None:
            return
        now = world.now
        if self.paused_until > now:
            world.at(self.paused_until, self._read, core, sender, frame)
            return
        self.steps += 1
        if world.tracer is not None:
            world.note(self.name, "frame", FrameArrived(sender, frame))
        if self.wiretap is not None:
            self.wiretap(sender, frame)
        core.receive(sender, frame, self.clocks.at(now))
        self._settle(core)

    def _read(self, core: PeerCore, sender: bytes, frame: bytes) -> None:
        """What came while the process was stopped; nobody reads it if that is gone."""
        if self.core is core:
            self.receive(sender, frame)

    def _wake(self, core: PeerCore, due: Instant) -> None:
        if self.core is not core or self._wake_at != due:
            return
        if self.paused_until > self._world.now:
            until = self._wake_at = self.paused_until
            self._timed = None
            self._world.at(until, self._wake, core, until)
            return
        self._wake_at = None
        if core.has_proposals:
            # The inputs of one instant are a batch, at whose end a real driver gives this command.
            self.submit(ProposeCommits())
            return
        deadline = core.deadline()
        if deadline is None or self.clocks.when(deadline) > self._world.now:
            # What was due is not any more; a real driver would not have woken the core.
            self._set_timer(core)
            return
        self.steps += 1
        if self._world.tracer is not None:
            self._world.note(self.name, "wake")
        if self._world.checks_wake_ups:
            core.check_deadlines()  # This wake could do the forgotten work, and hide the fault.
        core.wake(self.clock())
        self._settle(core)

    def _settle(self, core: PeerCore) -> None:
        released = core.take_outward()
        if released:
            self._release(core, released)
            if self.core is not core:
                return
        if not self._group:
            group = core.take_records()
            if group:
                self._commit(core, group)
        self._set_timer(core)

    def _set_timer(self, core: PeerCore) -> None:
        deadline, wake_at = core.deadline(), self._wake_at
        if deadline is None or (wake_at is not None and deadline == self._timed):
            return
        self._timed = deadline
        due, world = self.clocks.when(deadline), self._world
        if due < world.now:
            due = world.now
        if wake_at is None or due < wake_at:
            self._wake_at = due
            world.at(due, self._wake, core, due)

    def _commit(self, core: PeerCore, group: tuple[StepRecord, ...]) -> None:
        self._group = group
        self._read_back(record.data for record in group)

        def committed() -> None:
            if self.core is not core:
                return
            self._group = ()
            if not self.disk.append(group, self._world.now):
                self._world.coverage["a disk fills up"] += 1
                self.stop("disk-full")
                return
            if self._world.tracer is not None:
                size, newest = sum(len(record.data) for record in group), group[-1].number
                self._world.note(self.name, "disk", RecordsWritten(len(group), newest, size))
            core.recorded(group[-1].number)
            self._settle(core)
            is_long = len(self.disk) > max(CHECKPOINT_RECORDS, 2 * self._checkpointed)
            if self.core is core and is_long and not core.has_pending_records:
                self._world.coverage["checkpoint"] += 1
                snapshot = list(core.snapshot())
                self._read_back(snapshot)
                self._checkpointed = len(snapshot)
                self.disk.checkpoint(snapshot, self._world.now)

        # Now and then a disk is slow, and several records wait for one group.
        is_slow = self._world.rng.random() < SLOW_COMMITS
        delay = (SLOW_COMMIT_NS if is_slow else COMMIT_NS) + self.disk.slow_ns
        if self.disk.stuck_for_ns:
            delay = self._hang(core)
        self._world.after(delay, committed)

    def _read_back(self, records: Iterable[bytes]) -> None:
        """Decodes records as they are written, because most of them never meet a restart."""
        _, unreadable = sort_records(records, RECORD_KINDS)
        assert not unreadable, f"records-read-back: at {self.name}, {unreadable[0].why}"

    def _hang(self, core: PeerCore) -> int:
        """The disk does not answer, and its process waits for it until the watchdog ends it."""
        world = self._world
        stuck, self.disk.stuck_for_ns = self.disk.stuck_for_ns, 0
        world.coverage["a disk hangs"] += 1
        self.paused_until = max(self.paused_until, world.now + min(stuck, WATCHDOG_NS))

        def give_up() -> None:
            if self.core is core:
                self.stop("disk-hangs")

        if stuck >= WATCHDOG_NS:
            world.after(WATCHDOG_NS, give_up)
        return stuck

    def _release(self, core: PeerCore, released: list[Outward]) -> None:
        world = self._world
        is_whole = self.fuse is None
        if is_whole:
            world.trace(self, released)
        for outward in released:
            if self.fuse is not None:
                if self.fuse <= 0:
                    world.coverage["crash between effects"] += 1
                    self.stop(self.fuse_why)
                else:
                    self.fuse -= 1
            if self.core is not core:
                return
            if not is_whole:
                world.trace(self, (outward,))
            if world.tracer is not None:
                world.note(self.name, kind_of(outward), outward)
            if type(outward) is Transmit:
                for to, messages in unwrapped(self.peer, outward):
                    world.overhear(self, to, messages)
                self.transmit(core, outward.to, outward.messages)
                continue
            match outward:
                case Notify():
                    self.report(outward.event)
                    if type(outward.event) is MemberUp:
                        self._learn_version(core, outward.event.peer)
                    if self.workers is not None:
                        self.workers.hear(outward.event)
                case Execute() if isinstance(outward.job, BLOB_JOBS):
                    self.blobs.take(world, self, core, outward.job)
                case Execute(job) if isinstance(job, TWO_WAY_JOBS):
                    world.nat.take(self, core, job, job.peer)
                case Execute(Write() as write) if self._store_driver is not None:
                    self.report(write)
                    self._store_driver.take(write)
                case Execute(WriteRows() as rows) if self._store_driver is not None:
                    self._store_driver.take_rows(rows)
                case Execute() if isinstance(outward.job, AskVoter):
                    self.report(outward.job)
                case Execute():
                    if self.workers is not None:
                        self.workers.execute(outward.job)
                case Accuse():
                    self.report(outward)

    # Its links.

    def transmit(self, core: PeerCore, to: bytes, messages: tuple[bytes, ...]) -> None:
        """Puts messages on the link to a peer, and opens one where there is none."""
        world = self._world
        target = world.by_id.get(to)
        if target is None:
            return
        if self.bend is not None:
            messages = self.bend(to, rewritten(self.keyring, messages, self.bend))
        if world.now < self.lags_until or world.now < target.lags_until:
            messages = tuple(each for each in messages if not each.startswith(b"board.", 2))
        writer = self.links.get(to) or self._dial(core, target)
        if writer is not None:
            world.network.messages_sent += len(messages)
            for frame in writer.frames(messages):
                world.deliver(self, target, frame)

    def _give_up_dial(self, core: PeerCore, to: bytes) -> None:
        if self.core is core:
            del self._dialling[to]
            if self.is_running and to not in self.links:
                self.submit(LinkUnanswered(to))

    def _dial(self, core: PeerCore, target: "SimulatedPeer") -> FrameWriter | None:
        world = self._world
        contact = core.gossip.contact(target.peer)
        is_cut = world.network.is_cut(self.peer, target.peer)
        is_cut = is_cut or world.nat.hides(target.peer, self.peer)
        if contact is None or is_cut or world.network.is_cut(target.peer, self.peer):
            world.coverage["a frame without a link"] += 1
            if contact is not None and self._dialling.get(target.peer) is not core:
                self._dialling[target.peer] = core
                world.at(world.now + DIAL_NS, self._give_up_dial, core, target.peer)
            return None
        if target.core is None or contact.door != target.door:
            world.coverage["a dial is refused"] += 1
            world.after(MICROSECOND_NS, self.link_broken(target))
            return None
        epoch = world.rng.getrandbits(62)
        writer = self.links[target.peer] = FrameWriter(epoch)

        def opened() -> None:
            if self.core is core and self.links.get(target.peer) is writer:
                self.submit(LinkOpened(target.peer, epoch))

        world.after(0, opened)
        return writer
