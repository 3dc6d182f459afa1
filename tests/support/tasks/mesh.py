"""Peers that run the real tasks machine and the real partitions, in virtual time.

The two machines of a peer are joined by the core's own routes, and finish a step together as they
do there. Each step checks their invariants. Links, disks, agents and gossip are stand-ins.
So is the auction, which grants free slots in order of asking, and the ordered log, which is one
real ledger that answers in place of a quorum.
"""

import functools
import heapq
import itertools
import operator
import random
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from mesh.core.routing import PARTITIONS, TASKS, route
from mesh.definitions.limits import DRAWN_MARK
from protocols import features
from protocols.effects import Blame, Broadcast, Effect, Emit, Perform, Persist, Send
from protocols.errors import Refused
from protocols.features import attach_features
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.neighbours import NO_FORWARDING
from protocols.partitions import messages as partition_messages
from protocols.partitions.commands import Evacuate, ProposeCommits
from protocols.partitions.events import LeadershipEnded, LeadershipStarted
from protocols.partitions.founding import found
from protocols.partitions.membership.placement import Site
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.partitions import Partitions
from protocols.partitions.routes import peer_of
from protocols.partitions.storage.store import LAST_KEY, Write, Written
from protocols.signals import (
    PROCESS_GONE,
    CapacityChanged,
    MemberDown,
    MemberUp,
    NeighboursChanged,
    PeerBarred,
    RowsChanged,
    SlotsGranted,
    SlotsLost,
    SlotsReturned,
    SlotsWanted,
    SlotsWon,
)
from protocols.tasks import commands, events
from protocols.tasks.events import Settled, TaskView
from protocols.tasks.ids import keyed_id, partition_of
from protocols.tasks.messages import NIL, Outcome
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.records import RECORDS
from protocols.tasks.skill_specs import SkillSpec
from protocols.tasks.tasks import Tasks
from protocols.trust import Trust
from protocols.voting.ledger import Acquire, Action, Ledger, Release, Renew
from protocols.wire import BULK_LIMIT, Codec, encode
from simulations.world.store import SimulatedStore
from tests.support.protocols.members import down, up
from tests.support.protocols.ring_overlay import RingOverlay
from tests.support.tasks.keys import MESH, KeyOf

WALL = 1_700_000_000 * SECOND_NS
CODEC = Codec(features.KINDS)
RECORD_DECODER: Any = msgspec.msgpack.Decoder(functools.reduce(operator.or_, RECORDS))
FIRST_BOOT = 1
HOUR_NS = 3600 * SECOND_NS
PARTITION_CODEC = Codec(partition_messages.KINDS)
PARTITION_KINDS = frozenset(partition_messages.KINDS)
ANSWERS = (events.TasksAccepted, events.ChildrenAccepted, events.SubmissionRefused)
"""One of these answers a submission."""
STEADY = PartitionParameters(balance_ns=HOUR_NS, starting_ns=1, replace_ns=HOUR_NS)
"""Replicas and leaders move only when they have to."""
QUIET = msgspec.structs.replace(
    STEADY, heartbeat_ns=24 * HOUR_NS, election_ns=48 * HOUR_NS, announce_ns=24 * HOUR_NS
)
"""A single replica has nobody to send heartbeats to, and without them days pass quickly."""

Schema = Callable[[object], str | None]


def compile_schema(schema: bytes) -> Schema:
    """A stand-in for JSON Schema: ``{…}`` takes anything, else the name of a Python type."""
    kinds: dict[bytes, type] = {b"int": int, b"str": str}
    if schema.startswith(b"{"):
        return lambda value: None
    if schema not in kinds:
        raise ValueError(f"not a schema: {schema!r}")
    kind = kinds[schema]

    def check(value: object) -> str | None:
        return None if isinstance(value, kind) else f"x: {value!r} is not a {kind.__name__}"

    return check


def raw(value: object) -> msgspec.Raw:
    return msgspec.Raw(msgspec.msgpack.encode(value))


def skill(name: str = "echo", **fields: Any) -> SkillSpec:
    given: dict[str, Any] = {
        "version": "1", "input_schema": b"{}", "output_schema": b"{}", "retries": 2, **fields,
    }  # fmt: skip
    return SkillSpec(name, **given)


def spec(name: str = "echo", value: object = 1, **fields: Any) -> commands.TaskSpec:
    return commands.TaskSpec(name, raw(value), **fields)


def peer_id(name: str) -> bytes:
    return name.encode().ljust(32, b"\0")


Run = Callable[["Peer", events.RunJob], tuple[int, Outcome] | None]
"""Draws one run of a job: how long it takes, and how it ends; None where it hangs."""


def echo(duration_ns: int = 10 * MILLISECOND_NS) -> Run:
    def run(peer: "Peer", job: events.RunJob) -> tuple[int, Outcome]:
        return duration_ns, Outcome(job.task, job.attempt, "ok", job.input, duration_ns // 1000)

    return run


def one_by_one(peer: "Peer", job: events.RunJob) -> tuple[int, Outcome]:
    """Agents with one slot: a job's input is how many milliseconds it takes."""
    now = peer.mesh.now
    key = (job.leader, job.task, job.attempt)
    lasts = msgspec.msgpack.decode(job.input) * MILLISECOND_NS
    ends = max([now, *(peer.ends[other] for other in peer.running if other != key)])
    peer.begins[key], peer.ends[key] = ends, ends + lasts
    outcome = Outcome(job.task, job.attempt, "ok", job.input, lasts // 1000)
    return ends + lasts - now, outcome


def failing(status: str = "failed", duration_ns: int = MILLISECOND_NS) -> Run:
    def run(peer: "Peer", job: events.RunJob) -> tuple[int, Outcome]:
        outcome = Outcome(job.task, job.attempt, status, msgspec.Raw(b""), 1, "Oops", "it broke")
        return duration_ns, outcome

    return run


def hanging(peer: "Peer", job: events.RunJob) -> None:
    return None


def first(count: int, kind: type) -> Callable[["Peer", "Peer", msgspec.Struct], bool]:
    """Loses the first so many messages of a kind."""
    lost: list[msgspec.Struct] = []

    def drop(sender: "Peer", to: "Peer", message: msgspec.Struct) -> bool:
        if not isinstance(message, kind) or len(lost) >= count:
            return False
        lost.append(message)
        return True

    return drop


def id_of(key: str) -> str:
    return keyed_id("default", key)


def written(effects: Sequence[Effect]) -> list[Any]:
    """Return the records for the journal and the commits with changes, among some effects."""
    return [
        effect.record if isinstance(effect, Persist) else effect.event
        for effect in effects
        if isinstance(effect, Persist)
        or (
            isinstance(effect, Emit)
            and isinstance(effect.event, RowsChanged)
            and effect.event.changes
        )
    ]


class Peer:
    """One peer: its journal and its partition store outlive its machines."""

    def __init__(self, mesh: "Mesh", name: str) -> None:
        self.mesh = mesh
        self.name = name
        self.id = peer_id(name)
        self.boot = 0
        self.records: list[bytes] = []
        self.machine: Tasks | None = None
        self.deadline: int | None = None
        self.is_deadline_known = False
        """Whether `deadline` is still that of the tasks machine, which is costly to ask."""
        self.store = SimulatedStore(random.Random(mesh.rng.random()))
        self.partitions: Any = None
        self.leads: set[int] = set()
        self.is_disk_stalled = False
        self.postponed: list[Callable[[], object]] | None = None
        """What has arrived while this peer is paused, or None while it runs."""
        self.skills: tuple[tuple[SkillSpec, int], ...] = ()
        self.run: Run = echo()
        self.is_deaf = False
        """Its handlers ignore that they are told to stop."""
        self.events: list[Any] = []
        self.settled: dict[str, Settled] = {}
        self.effects: list[Effect] = []
        self.running: dict[tuple[bytes, str, int], events.RunJob] = {}
        self.most_running = 0
        self.started: list[events.RunJob] = []
        self.begun: dict[tuple[bytes, str, int], int] = {}
        """When each job was handed to the agents."""
        self.resumed: list[tuple[bytes, str, int]] = []
        self.begins: dict[tuple[bytes, str, int], int] = {}
        self.ends: dict[tuple[bytes, str, int], int] = {}
        """When jobs begin and end that wait for each other: see `one_by_one`."""

    @property
    def tasks(self) -> Tasks:
        assert self.machine is not None, f"{self.name} is down"
        self.is_deadline_known = False  # Whoever gets the machine may change it.
        return self.machine

    def seen(self, kind: type[Any]) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]

    def call(self, job: events.RunJob, *specs: commands.TaskSpec) -> int:
        """The handler of a job here calls others; `children` has their ids in time."""
        self.mesh.request += 1
        own = [
            msgspec.structs.replace(each, parent=job.task, attempt=job.attempt, depth=job.depth + 1)
            for each in specs
        ]
        self.command(commands.SubmitTasks(self.mesh.request, tuple(own)))
        return self.mesh.request

    def children(self, request: int) -> list[str]:
        """What a handler here called, once its leader has it on disk."""
        told = [event for event in self.seen(events.ChildrenAccepted) if event.request == request]
        return [task for event in told for task in event.tasks]

    @property
    def accepted(self) -> list[str]:
        return [task for event in self.seen(events.TasksAccepted) for task in event.tasks]

    def view(self, task: str) -> TaskView:
        view = self.tasks.view(task)
        assert view is not None, f"{self.name} does not know {task}"
        return view

    def command(self, command: msgspec.Struct) -> tuple[Effect, ...]:
        return self.mesh.command(self, command)

    def request(self, command: Any) -> Any:
        """Give a client's command that is answered by an event, and run until that has come."""
        before = len(self.events)
        self.command(command)

        def answers() -> list[Any]:
            return [e for e in self.events[before:] if getattr(e, "request", 0) == command.request]

        self.mesh.run_until(lambda: bool(answers()))
        return answers()[0]

    def submit(self, *specs: commands.TaskSpec, is_awaited: bool = False) -> list[str]:
        """Submit tasks and return their ids. Time passes only if other peers have to store them."""
        before, is_local = len(self.events), not self.mesh.founders
        request = self.mesh.offer(self.name, *specs, is_awaited=is_awaited, is_local=is_local)
        if not is_local and self is not self.mesh.only_holder:
            self.mesh.answer(self.name, request)
        for event in self.events[before:]:
            if isinstance(event, ANSWERS) and event.request == request:
                if isinstance(event, events.SubmissionRefused):
                    raise Refused(event.kind, event.message, event.retry_after_ns)
                return list(event.tasks)
        return []

    def receive(self, sender: "Peer | bytes", message: msgspec.Struct) -> tuple[Effect, ...]:
        link = sender if isinstance(sender, bytes) else sender.id
        effects = self.tasks.receive(link, link, message, self.mesh.clock())
        return self.mesh.absorb(self, effects)

    def end(self, key: tuple[bytes, str, int], outcome: Outcome) -> None:
        if self.running.pop(key, None) is not None:
            self.command(commands.JobsEnded(((key[0], outcome),)))


class Mesh:
    """Peers, links and time. `loss` and `duplication` are probabilities.

    By default there is one partition, and only the first peer may hold a replica. Its disk takes no
    time, so a command or a message returns the effects that waited for its commit as well.

    With `founders`, those peers hold the replicas, and a write takes a millisecond. Tests of the
    local store have no partitions at all (`stores.py`).

    Attributes:
        has_quorum: Whether the ordered log answers.
        log_delay_ns: How long its answers take.
        granted: The name, token and holder of each lease, in order.
    """

    is_founded_by_default = True

    def __init__(
        self,
        *names: str,
        founders: Sequence[str] = (),
        partitions: int = 1,
        settings: PartitionParameters | None = None,
        parameters: TaskParameters | None = None,
        seed: int = 1,
        loss: float = 0.0,
        duplication: float = 0.0,
        delay_ns: int = MILLISECOND_NS,
        forwards: bool = False,
    ) -> None:
        self.forwards = forwards
        self.rng = random.Random(seed)
        self.parameters = parameters or TaskParameters()
        self.loss = loss
        self.duplication = duplication
        self.delay_ns = delay_ns
        self.now = SECOND_NS
        self.wall_ahead_ns = 0
        self.request = 0
        self.drop: Callable[[Peer, Peer, msgspec.Struct], bool] = lambda a, b, message: False
        self.listeners: list[Callable[[Peer, msgspec.Struct], None]] = []
        """Each is called with every event of every peer."""
        self.sent: list[tuple[str, str, msgspec.Struct]] = []
        self.blamed: list[Blame] = []
        self.free: dict[tuple[bytes, str], int] = {}
        self.lots: dict[tuple[str, bytes], tuple[bytes, str, int]] = {}
        self.wanted: dict[tuple[bytes, str], int] = {}
        self.avoided: dict[tuple[bytes, str], tuple[bytes, ...]] = {}
        self.barred: set[tuple[bytes, str, bytes]] = set()
        self._auction_is_open = True
        self.lot_counter = 0
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._order = 0
        self.peers = {name: Peer(self, name) for name in names}
        self.by_id = {peer.id: peer for peer in self.peers.values()}
        self.ledger = Ledger()
        self.height = 0
        self.has_quorum = True
        self.log_delay_ns = 3 * MILLISECOND_NS
        self.asked: list[tuple[str, events.LeaseAsked]] = []
        self.granted: list[tuple[str, int, str]] = []
        self.count = partitions
        self.isolated: set[str] = set()
        self._keys = itertools.count()
        is_single = self.is_founded_by_default and not founders
        self.founders = names[:1] if is_single else founders
        self.only_holder = self[names[0]] if is_single else None
        self.settings = settings or (STEADY if founders else QUIET)
        for name in self.founders:
            self._found(self[name])

    def __getitem__(self, name: str) -> Peer:
        return self.peers[name]

    # Time.

    def clock(self) -> Now:
        return Now(self.now, WALL + self.now + self.wall_ahead_ns)

    def after(self, delay_ns: int, action: Callable[[], None]) -> None:
        self._order += 1
        heapq.heappush(self._heap, (self.now + delay_ns, self._order, action))

    def run(self, duration_ns: int = SECOND_NS) -> None:
        end = self.now + duration_ns
        self._forget_deadlines()
        while True:
            due = self._next()
            if due is None or due > end:
                break
            self.now = max(self.now, due)
            self._step()
        self.now = end

    def run_until(self, condition: Callable[[], bool], limit_ns: int = 120 * SECOND_NS) -> None:
        end = self.now + limit_ns
        self._forget_deadlines()
        while not condition():
            due = self._next()
            assert due is not None, "it never came about"
            assert due <= end, "it did not come about in time"
            self.now = max(self.now, due)
            self._step()

    def settle(self, limit_ns: int = 600 * SECOND_NS) -> None:
        """Runs until no live leader has undecided tasks."""
        self.run_until(lambda: not any(it.machine.kept_undecided for it in self.up()), limit_ns)

    def outlast_retention(self) -> None:
        """Skip to when the tasks that have ended are deleted. Until then they need a timer."""
        self.now += self.parameters.runs_age_ns
        self.run(self.parameters.resident_ns + 15 * SECOND_NS)  # The jump may cause elections.

    def _forget_deadlines(self) -> None:
        """The test may have changed a machine that it got before the last run."""
        for peer in self.peers.values():
            peer.is_deadline_known = False

    def _next(self) -> int | None:
        dues: list[int | None] = [self._heap[0][0]] if self._heap else []
        if dues and dues[0] <= self.now:
            return dues[0]  # It comes before any wake, and no time passes.
        for peer in self._awake():
            if not peer.is_deadline_known:
                peer.deadline, peer.is_deadline_known = peer.machine.deadline(), True
            dues += (peer.deadline, peer.partitions.deadline())
        return min([due for due in dues if due is not None], default=None)

    def _step(self) -> None:
        if self._heap and self._heap[0][0] <= self.now:
            heapq.heappop(self._heap)[2]()
        else:
            self._wake_peers()

    def _wake_peers(self) -> None:
        for peer in self._awake():
            for name, machine in ((TASKS, peer.machine), (PARTITIONS, peer.partitions)):
                due = machine.deadline()
                if due is not None and due <= self.now:
                    self._step_of(peer, name, machine.wake(self.clock()))

    def up(self) -> list[Peer]:
        return [peer for peer in self.peers.values() if peer.machine is not None]

    def _awake(self) -> list[Peer]:
        return [it for it in self.peers.values() if it.machine is not None and it.postponed is None]

    # Peers.

    def start(
        self,
        name: str,
        *skills: tuple[SkillSpec, int],
        run: Run | None = None,
        is_copy: bool = False,
    ) -> Peer:
        peer = self.peers[name]
        peer.boot += 1
        peer.machine = self.machine_of(peer)
        peer.running.clear()
        restored = [RECORD_DECODER.decode(record) for record in peer.records]
        peer.machine.restore(restored, self.clock())
        if is_copy:
            peer.command(commands.FreezeLocalStore())
        if skills:
            peer.skills = skills
        if run is not None:
            peer.run = run
        for other in self.up():
            if other is not peer:
                other.command(self._member(peer))
                peer.command(self._member(other))
        peer.command(commands.HostSkills(peer.skills))
        self.absorb(peer, peer.tasks.wake(self.clock()))
        self.command_partitions(peer, self._member(peer))
        if peer is self.only_holder:
            self._step_of(peer, PARTITIONS, peer.partitions.wake(self.clock()))
            assert peer.leads, "a single voter needs no election"
            while peer.tasks.deadline() == 0:  # It loads its tasks in portions.
                self.absorb(peer, peer.tasks.wake(self.clock()))
        return peer

    def machine_of(self, peer: Peer) -> Tasks:
        peer.store.open()
        one, other = (random.Random(self.rng.random()) for _ in range(2))
        peer.partitions = Partitions(
            KeyOf(peer.id), self.settings, peer.store, one, (), self._may_hold
        )
        peer.partitions.restore((), self.clock())
        return Tasks(
            KeyOf(peer.id), peer.boot, self.parameters, other, compile_schema, Trust(MESH),
            peer.partitions.rows, attach_features, standby_has=peer.partitions.standby_has,
            overlay=RingOverlay(peer.id, self.by_id.keys) if self.forwards else NO_FORWARDING,
        )  # fmt: skip

    def _found(self, peer: Peer) -> None:
        sites = [Site(self[name].id, name) for name in self.founders]
        peer.store.apply(found(peer.id, sites, self.count))

    def _may_hold(self, peer: bytes) -> bool:
        return self.only_holder is None or peer == self.only_holder.id

    def _member(self, peer: Peer) -> MemberUp:
        hosted = tuple((spec.name, spec.version, spec.digest()) for spec, _ in peer.skills)
        member = up(peer.id, peer.boot, hosted, name=peer.name)
        return msgspec.structs.replace(member, door=f"tcp://{peer.name}:1")

    def crash(self, name: str, is_noticed: bool = True) -> None:
        """Cut a peer's power. Its journal keeps everything, its store only what was synced."""
        peer = self[name]
        peer.partitions, peer.leads, peer.postponed = None, set(), None
        peer.store.lose_power()
        peer.machine = None
        peer.running.clear()
        for lot, (worker, issuer) in [(key, (lot[0], key[1])) for key, lot in self.lots.items()]:
            if peer.id in (worker, issuer):
                self._end_lot(lot, is_noticed)
        for key in [key for key in (*self.wanted, *self.free) if key[0] == peer.id]:
            self.wanted.pop(key, None)
            self.free.pop(key, None)
        if is_noticed:
            for other in self.up():
                other.command(down(peer.id, PROCESS_GONE))
        self._clear()

    def _end_lot(self, key: tuple[str, bytes], is_noticed: bool) -> None:
        worker, name, count = self.lots.pop(key)
        issuer = self.by_id[key[1]]
        if issuer.machine is not None and is_noticed:
            issuer.command(SlotsLost(key[0], "echo", "1", worker, count, "gone"))
        bidder = self.by_id[worker]
        if bidder.machine is not None:
            self.free[(worker, name)] += count
            bidder.command(SlotsGranted(key[0], key[1], name, "1", 0))

    # What clients do.

    def key_in(self, partition: int) -> str:
        """Return a new caller's key whose task belongs to this partition."""
        keys = (f"key-{number}" for number in self._keys)
        return next(key for key in keys if self.partition_of(id_of(key)) == partition)

    def drawn_key(self, name: str, is_local: bool = False) -> str:
        """Return a new key, as a client of this peer draws it."""
        number, tasks = next(self._keys), self[name].tasks
        return f"drawn-{number}{DRAWN_MARK}{tasks.local_hint() if is_local else tasks.hint(number)}"

    def send(self, name: str, kind: type[Any], *fields: Any, **named: Any) -> int:
        """Give a peer a command under a new request number, and return that number."""
        self.request += 1
        request = self.request
        self[name].command(kind(request, *fields, **named))
        return request

    def answers(self, name: str, request: int, kinds: Any = ANSWERS) -> list[Any]:
        return [event for event in self[name].seen(kinds) if event.request == request]

    def answer(self, name: str, request: int, kinds: Any = ANSWERS) -> Any:
        """Run until a request is answered, and return its only answer."""
        self.run_until(lambda: bool(self.answers(name, request, kinds)))
        (answer,) = self.answers(name, request, kinds)
        return answer

    def offer(self, name: str, *specs: commands.TaskSpec, **fields: Any) -> int:
        """Submit tasks without waiting for the answer."""
        return self.send(name, commands.SubmitTasks, specs, **fields)

    def submit(self, name: str, *specs: commands.TaskSpec, **fields: Any) -> list[str]:
        """Submit tasks, and return their ids once they are acknowledged."""
        answer = self.answer(name, self.offer(name, *specs, **fields))
        assert not isinstance(answer, events.SubmissionRefused), answer
        return list(answer.tasks)

    def look_up(self, name: str, task: str) -> events.TaskLookedUp:
        return self.answer(name, self.send(name, commands.LookUpTask, task), events.TaskLookedUp)

    def cancel(self, name: str, task: str, **fields: Any) -> events.CancelAnswered:
        request = self.send(name, commands.CancelTasks, task, **fields)
        return self.answer(name, request, events.CancelAnswered)

    def listed(self, name: str, **fields: Any) -> events.TasksListed:
        return self.answer(name, self.send(name, commands.ListTasks, **fields), events.TasksListed)

    def view(self, task: str) -> events.TaskView:
        """Look a task up at the last peer that is running and not cut off."""
        told = self.look_up(self._witness().name, task)
        assert told.view is not None, told
        return told.view

    def result(self, task: str) -> tuple[str, Any]:
        """Wait for the end of a task, and return its state and value."""
        peer = self._witness()
        request = self.send(peer.name, commands.AttachTasks, (task,))
        assert not self.answer(peer.name, request, events.TasksAttached).unknown
        self.run_until(lambda: task in peer.settled)
        end = peer.settled[task]
        return end.state, msgspec.msgpack.decode(end.value) if end.value else None

    def _witness(self) -> Peer:
        return [peer for peer in self._awake() if peer.name not in self.isolated][-1]

    # What tests look at.

    def partition_of(self, task: str) -> int:
        return partition_of(task, self.count)

    def leader(self, partition: int = 0) -> Peer | None:
        """Return the running peer that leads a partition in the latest term."""
        leaders = [peer for peer in self._awake() if partition in peer.leads]
        return max(leaders, key=lambda peer: peer.partitions.route(partition).term, default=None)

    def rows(self, partition: int = 0) -> dict[bytes, bytes]:
        """Return the rows of a partition as its leader reads them."""
        scanned = (
            self.leader(partition).partitions.rows(partition).scan(b"", LAST_KEY, 10**6, 2**40)
        )
        return {row.key: row.value for row in scanned}

    def is_recorded(self, task: str) -> bool:
        """Return whether the leader of any partition has a row of this task."""
        keys = (key for partition in range(self.count) for key in self.rows(partition))
        return any(task.encode() in key for key in keys)

    def starts(self, task: str) -> int:
        """Return how often a handler has begun to work on a task."""
        return sum(job.task == task for peer in self.peers.values() for job in peer.started)

    def running(self, task: str) -> tuple[Peer, events.RunJob]:
        """Wait until a handler works on a task, and return its peer and its job."""

        def jobs() -> list[tuple[Peer, events.RunJob]]:
            return [(p, job) for p in self.up() for job in p.running.values() if job.task == task]

        self.run_until(lambda: bool(jobs()))
        return jobs()[-1]

    # Faults.

    def run_with(self, run: Run) -> None:
        for peer in self.peers.values():
            peer.run = run

    def elect(self) -> None:
        """Run until every partition has a leader that is not cut off, and is known to all."""

        def is_led(partition: int) -> bool:
            leader = self.leader(partition)
            if leader is None or leader.name in self.isolated:
                return False
            others = [peer for peer in self._awake() if peer.name not in self.isolated]
            known = leader.partitions.route(partition)
            return all(peer.partitions.route(partition) == known for peer in others)

        self.run_until(lambda: all(map(is_led, range(self.count))))

    def transfer(self, partition: int, name: str) -> None:
        """Have the leader of a partition begin to hand it over to this voter."""
        leader, target = self.leader(partition), self[name]
        if leader is not None and leader is not target:
            raft = leader.partitions._replicas.touch(partition).raft  # noqa: SLF001
            (replica,) = [each for each in raft.configuration.voters if peer_of(each) == target.id]
            raft.transfer_leadership(self.now, replica)
            self._step_of(leader, PARTITIONS, leader.partitions.wake(self.clock()))

    def lead(self, name: str, *partitions: int) -> None:
        """Make a voter the leader of these partitions, or of all."""
        for partition in partitions or range(self.count):
            self.elect()
            self.transfer(partition, name)
            self.run_until(lambda partition=partition: self.leader(partition) is self[name])
        self.elect()

    def lead_one_each(self, names: str) -> None:
        """Make each of these voters the leader of one partition, where its own tasks then go."""
        assert len(names) == self.count
        for partition, name in enumerate(names):
            self.lead(name, partition)

    def evacuate(self, name: str) -> None:
        """Begin to move all replicas away from a peer."""
        peer = self[name]
        self.command_partitions(peer, Evacuate(peer.id))

    def wipe(self, name: str) -> None:
        """Give a peer that is down the disk that it had before its first start."""
        peer = self[name]
        peer.records.clear()
        peer.store = SimulatedStore(random.Random(self.rng.random()))
        if name in self.founders:
            self._found(peer)

    def stall_disks(self, names: str = "bc") -> None:
        """Writes to these stores do not end. Heartbeats go on, so the leaders stay."""
        for name in names:
            self[name].is_disk_stalled = True

    def release_disks(self, names: str = "") -> None:
        """Let the writes to these stores end, or those to all."""
        for peer in map(self.peers.__getitem__, names or self.peers):
            if peer.is_disk_stalled:
                peer.is_disk_stalled = False
                self._finish_write(peer, peer.partitions)

    def isolate(self, name: str, is_noticed: bool = True) -> None:
        """Cut all links of a peer. If gossip notices, each side takes the other for dead."""
        self.isolated.add(name)
        if is_noticed:
            self._declare_dead(self[name])
            for other in self.up():
                if other.name != name:
                    self[name].command(down(other.id))

    def heal(self) -> None:
        healed, self.isolated = sorted(self.isolated), set()
        for name in healed:
            self._reintroduce(self[name])

    def pause(self, name: str, is_noticed: bool = True) -> None:
        """Stop a peer's process. Whatever arrives waits until it resumes."""
        self[name].postponed = []
        if is_noticed:
            self._declare_dead(self[name])

    def resume(self, name: str) -> None:
        peer = self[name]
        postponed, peer.postponed = peer.postponed, None
        for action in postponed:
            action()
        self._reintroduce(peer)

    def _declare_dead(self, peer: Peer) -> None:
        for key, (worker, _, _) in list(self.lots.items()):
            if peer.id in (worker, key[1]) and worker != key[1] and key in self.lots:
                self._end_lot(key, is_noticed=True)
        for other in self.up():
            if other is not peer:
                other.command(down(peer.id))
        self._clear()

    def _reintroduce(self, peer: Peer) -> None:
        for other in self.up() if peer.machine is not None else ():
            if other is not peer and self._is_linked(peer, other):
                other.command(self._member(peer))
                peer.command(self._member(other))
        self._clear()

    def _is_linked(self, one: Peer, other: Peer) -> bool:
        return one is other or not {one.name, other.name} & self.isolated

    # Steps and their effects.

    def command(self, peer: Peer, command: msgspec.Struct) -> tuple[Effect, ...]:
        if peer.postponed is not None:
            peer.postponed.append(lambda: self.command(peer, command))
            return ()
        if isinstance(command, MemberUp) and not self._is_linked(peer, self.by_id[command.peer]):
            return ()
        effects = self.absorb(peer, peer.tasks.submit(command, self.clock()))
        if isinstance(command, MemberUp | MemberDown):
            self.command_partitions(peer, command)
        if isinstance(command, MemberUp) and (
            not self.forwards or command.peer in RingOverlay(peer.id, self.by_id.keys).neighbours()
        ):
            self.command(peer, NeighboursChanged((command.peer,)))
        return effects

    def command_partitions(self, peer: Peer, command: msgspec.Struct) -> None:
        self._step_of(peer, PARTITIONS, peer.partitions.submit(command, self.clock()))

    def absorb(self, peer: Peer, effects: tuple[Effect, ...]) -> tuple[Effect, ...]:
        """Finish the step that began with these effects, and return all of the tasks machine."""
        return self._step_of(peer, TASKS, effects)

    def _step_of(self, peer: Peer, name: str, effects: tuple[Effect, ...]) -> tuple[Effect, ...]:
        """Pass events between the two machines until both are done, then carry out the effects."""
        assert peer.machine is not None, f"{peer.name} is down"
        machines = {TASKS: peer.machine, PARTITIONS: peer.partitions}
        is_instant = peer is self.only_holder
        queue: deque[tuple[str, msgspec.Struct]] = deque()
        outward: list[Effect] = []
        of_tasks: list[Effect] = []
        has_tasks_stepped = False
        while True:
            if name == TASKS:
                has_tasks_stepped = True
                of_tasks += effects
            for effect in effects:
                match effect:
                    case Perform(Write() as write) if is_instant:
                        peer.store.begin(write)
                        queue += [(PARTITIONS, each) for each in (*peer.store.finish(), Written())]
                        continue
                    case Send(peer.id, message) if is_instant:
                        self.sent.append((peer.name, peer.name, message))
                        queue.append((TASKS, effect))
                        continue
                    case Emit(event):
                        queue += [
                            (to, it) for to, it in route(event) if to in machines and to != name
                        ]
                        if isinstance(event, LeadershipStarted):
                            peer.leads.add(event.partition)
                        elif isinstance(event, LeadershipEnded):
                            peer.leads.remove(event.partition)
                outward.append(effect)
            if not queue and is_instant and peer.partitions.has_proposals:
                queue.append((PARTITIONS, ProposeCommits()))
            if not queue:
                break
            name, given = queue.popleft()
            if isinstance(given, Send):
                effects = peer.tasks.receive(peer.id, peer.id, given.message, self.clock())
            else:
                effects = machines[name].submit(given, self.clock())
        peer.partitions.check()
        if has_tasks_stepped:
            peer.is_deadline_known = False
            peer.tasks.check()
        self._carry_out(peer, tuple(outward))
        return tuple(of_tasks)

    def _carry_out(self, peer: Peer, effects: tuple[Effect, ...]) -> None:
        machine = peer.machine
        assert machine is not None
        peer.effects.extend(effects)
        for effect in effects:
            match effect:
                case Persist(record):
                    peer.records.append(msgspec.msgpack.encode(record))
        for effect in effects:
            if peer.machine is not machine:
                return
            match effect:
                case Send(to, message):
                    if to in self.by_id:
                        self._send(peer, self.by_id[to], message)
                case Broadcast(message):
                    for other in self.up():
                        if other is not peer:
                            self._send(peer, other, message)
                case Emit(event):
                    peer.events.append(event)
                    if isinstance(event, events.TasksSettled | events.ChildrenSettled):
                        peer.settled.update({one.task: one for one in event.settled})
                    for listener in self.listeners:
                        listener(peer, event)
                    self._route(peer, event)
                case Blame():
                    self.blamed.append(effect)
                case Perform(job):
                    self._perform(peer, job)

    def _send(self, sender: Peer, to: Peer, message: msgspec.Struct) -> None:
        if not self._is_linked(sender, to):
            return
        if type(message) in PARTITION_KINDS:
            self._send_to_partitions(sender, to, message)
            return
        self.sent.append((sender.name, to.name, message))
        data = msgspec.msgpack.encode(message)
        if sender is to:
            self.after(0, lambda: self.deliver(sender, to, data))
            return
        if self.drop(sender, to, message) or self.rng.random() < self.loss:
            return
        copies = 2 if self.rng.random() < self.duplication else 1
        for _ in range(copies):
            delay = int(self.delay_ns * (0.5 + self.rng.random()))
            self.after(delay, lambda: self.deliver(sender, to, data))

    def _send_to_partitions(self, sender: Peer, to: Peer, message: msgspec.Struct) -> None:
        # A single replica announces itself too rarely (`QUIET`) to make up for a loss.
        if self.only_holder or (
            not self.drop(sender, to, message) and self.rng.random() >= self.loss
        ):
            data = encode(message)
            self.after(self.delay_ns, lambda: self._deliver_to_partitions(sender, to, data))

    def _deliver_to_partitions(self, sender: Peer, to: Peer, data: bytes) -> None:
        if to.postponed is not None:
            to.postponed.append(lambda: self._deliver_to_partitions(sender, to, data))
        elif to.machine is not None:
            message = PARTITION_CODEC.decode(data, BULK_LIMIT)
            effects = to.partitions.receive(sender.id, sender.id, message, self.clock())
            self._step_of(to, PARTITIONS, effects)

    def deliver(self, sender: Peer, to: Peer, data: bytes) -> None:
        if to.postponed is not None:
            to.postponed.append(lambda: self.deliver(sender, to, data))
        elif to.machine is not None:
            message = CODEC.decode(data, 16 * 1024 * 1024)
            self.absorb(to, to.machine.receive(sender.id, sender.id, message, self.clock()))

    def _perform(self, peer: Peer, job: msgspec.Struct) -> None:
        match job:
            case Write():
                machine = peer.partitions
                peer.store.begin(job)
                self.after(MILLISECOND_NS, lambda: self._finish_write(peer, machine))
            case events.RunJobs(jobs):
                for one in jobs:
                    self._run(peer, one)
            case events.StopJobs(jobs, reason) if not peer.is_deaf:
                status = "timeout" if reason == "timeout" else "cancelled"
                for key in jobs:
                    outcome = Outcome(key[1], key[2], status, NIL, 0, "Stopped", reason)
                    self.after(0, self._ending(peer, key, outcome))
            case events.ReturnJobs(jobs):
                for key in jobs:
                    if key in peer.running and peer.begins.get(key, 0) > self.now:
                        outcome = Outcome(key[1], key[2], "returned", NIL, 0)
                        self.after(0, self._ending(peer, key, outcome))
            case events.JobBrought(task, attempt, run) if run is not None:
                peer.running[run.leader, task, attempt] = run
            case events.ResumeJobs(jobs):
                peer.resumed.extend(jobs)

    def _finish_write(self, peer: Peer, machine: Partitions | None) -> None:
        if peer.postponed is not None:
            peer.postponed.append(lambda: self._finish_write(peer, machine))
        elif peer.partitions is machine and not peer.is_disk_stalled and peer.store.under_way:
            for answer in [*peer.store.finish(), Written()]:
                self._step_of(peer, PARTITIONS, machine.submit(answer, self.clock()))

    def _run(self, peer: Peer, job: events.RunJob) -> None:
        key = (job.leader, job.task, job.attempt)
        assert key not in peer.running, "an attempt runs twice in one process"
        peer.running[key] = job
        peer.started.append(job)
        peer.begun[key] = self.now
        peer.most_running = max(peer.most_running, len(peer.running))
        drawn = peer.run(peer, job)
        if drawn is not None:
            self.after(drawn[0], self._ending(peer, key, drawn[1]))

    def _ending(
        self, peer: Peer, key: tuple[bytes, str, int], outcome: Outcome
    ) -> Callable[[], None]:
        machine = peer.machine
        return lambda: peer.end(key, outcome) if peer.machine is machine else None

    # The stand-in for the ordered log.

    def order(self, action: Action) -> Any:
        """One action in a block of its own, at this mesh's wall clock."""
        self.height += 1
        time_ms = (self.clock().wall_ns - self.wall_ahead_ns) // MILLISECOND_NS
        number = self.ledger.applied(b"mesh") + 1
        tokens = range(self.height << 16, self.height + 1 << 16)
        ((result,),) = self.ledger.apply([(b"mesh", number, (action,))], tokens, time_ms, 1, 4)
        if isinstance(action, Acquire) and result.is_done:
            self.granted.append((action.name, result.version, action.holder))
        return result

    def _answer_lease(self, peer: Peer, event: events.LeaseAsked) -> None:
        action: Action
        if event.verb == "acquire":
            action = Acquire(event.name, event.holder, event.ttl_ms)
        elif event.verb == "renew":
            action = Renew(event.name, event.token, event.ttl_ms)
        else:
            action = Release(event.name, event.token)
        result = self.order(action)
        lease = result.lease
        is_ours = lease is not None and lease.holder == event.holder and event.verb == "acquire"
        told = commands.LeaseTold(
            event.request, event.verb, event.name, result.is_done or is_ours, result.reason,
            f"{result.reason} by somebody", lease.token if lease else 0,
            lease.ends_ms if lease else 0,
            self.ledger.tenant_since(event.name, lease.token if lease else 0),
        )  # fmt: skip
        if peer.machine is not None:
            peer.command(told)

    # The stand-in for the auction.

    @property
    def auction_is_open(self) -> bool:
        return self._auction_is_open

    @auction_is_open.setter
    def auction_is_open(self, is_open: bool) -> None:
        self._auction_is_open = is_open
        self._clear()

    def _route(self, peer: Peer, event: msgspec.Struct) -> None:
        match event:
            case events.LeaseAsked():
                self.asked.append((peer.name, event))
                if self.has_quorum:
                    self.after(self.log_delay_ns, lambda: self._answer_lease(peer, event))
            case CapacityChanged(name, _, slots):
                before = sum(
                    lot[2] for lot in self.lots.values() if lot[0] == peer.id and lot[1] == name
                )
                self.free[(peer.id, name)] = slots - before
                self._clear()
            case SlotsWanted(name, _, units):
                self.wanted[(peer.id, name)] = units
                self.avoided[(peer.id, name)] = event.avoid
                self._clear()
            case PeerBarred(name, _, worker, is_barred):
                change = self.barred.add if is_barred else self.barred.discard
                change((peer.id, name, worker))
                self._clear()
            case SlotsReturned(lot, worker, slots):
                held = self.lots.get((lot, peer.id))
                if held is None:
                    return
                left = held[2] - slots
                assert left >= 0, "more slots are returned than held"
                self.lots.pop((lot, peer.id))
                if left:
                    self.lots[(lot, peer.id)] = (worker, held[1], left)
                self.free[(worker, held[1])] = self.free.get((worker, held[1]), 0) + slots
                lent = SlotsGranted(lot, peer.id, held[1], "1", left)
                self.after(0, self._telling(self.by_id[worker], lent))
                self._clear()

    def _telling(self, peer: Peer, command: msgspec.Struct) -> Callable[[], None]:
        machine = peer.machine

        def tell() -> None:
            if peer.machine is machine and machine is not None:
                peer.command(command)

        return tell

    def _clear(self) -> None:
        self.after(0, self._clear_now)

    def _clear_now(self) -> None:
        if not self.auction_is_open:
            return
        for (issuer, name), units in list(self.wanted.items()):
            held = sum(
                lot[2] for key, lot in self.lots.items() if key[1] == issuer and lot[1] == name
            )
            for (worker, hosted), free in list(self.free.items()):
                count = min(units - held, free)
                if hosted != name or count <= 0 or worker in self.avoided[(issuer, name)]:
                    continue
                if (issuer, name, worker) in self.barred or not self._can_bid(worker, issuer):
                    continue
                held += count
                self._grant(issuer, worker, name, count)

    def _can_bid(self, worker: bytes, issuer: bytes) -> bool:
        one, other = self.by_id[worker], self.by_id[issuer]
        return self._is_linked(one, other) and one.postponed is None and other.postponed is None

    def _grant(self, issuer: bytes, worker: bytes, name: str, count: int) -> None:
        self.lot_counter += 1
        lot = f"lot-{self.lot_counter}"
        self.free[(worker, name)] -= count
        self.lots[(lot, issuer)] = (worker, name, count)
        self.by_id[worker].command(SlotsGranted(lot, issuer, name, "1", count))
        self.by_id[issuer].command(SlotsWon(lot, name, "1", worker, count, 0))
