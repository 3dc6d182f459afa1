"""A mesh whose peers run the real tasks machine and the real partitions, on stores in memory.

The two machines of a peer are joined by the core's own routes, and finish a step together as they
do there. Gossip and the auction are stand-ins. Every step checks the invariants of both machines.
"""

import itertools
import random
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec

from mesh.core.routing import PARTITIONS, TASKS, route
from mesh.limits import DRAWN_MARK
from protocols.effects import Effect, Emit
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions import messages as partition_messages
from protocols.partitions.commands import Evacuate
from protocols.partitions.events import LeadershipEnded, LeadershipStarted
from protocols.partitions.founding import found
from protocols.partitions.membership.placement import Site
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.partitions import Partitions
from protocols.partitions.routes import peer_of
from protocols.partitions.storage.store import LAST_KEY, Write, Written
from protocols.signals import MemberDown, MemberUp
from protocols.tasks import commands, events
from protocols.tasks.ids import keyed_id, partition_of
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.tasks import Tasks
from protocols.trust import Trust
from protocols.versions import NEWEST_VERSION, ActiveVersion
from protocols.wire import BULK_LIMIT, Codec, encode
from simulations.world.store import SimulatedStore
from tests.protocols.tasks.handlers import workflow
from tests.protocols.tasks.keys import MESH, KeyOf
from tests.protocols.tasks.mesh import Peer, Run, compile_schema, skill
from tests.protocols.tasks.mesh_with_log import MeshWithLog
from tests.support.protocols.members import down

HOUR_NS = 3600 * SECOND_NS
PARTITION_CODEC = Codec(partition_messages.KINDS)
PARTITION_KINDS = frozenset(partition_messages.KINDS)
HOSTED = tuple((one, 8) for one in (skill(), skill("plain"), workflow()))
ANSWERS = (events.TasksAccepted, events.ChildrenAccepted, events.SubmissionRefused)
"""One of these answers a submission."""


class PeerWithStore(Peer):
    """A peer whose journal and partition store outlive its machines."""

    def __init__(self, mesh: "MeshWithPartitions", name: str) -> None:
        super().__init__(mesh, name)
        self.store = SimulatedStore(random.Random(mesh.rng.random()))
        self.partitions: Any = None
        self.leads: set[int] = set()
        self.is_disk_stalled = False
        self.postponed: list[Callable[[], object]] | None = None
        """What has arrived while this peer is paused, or None while it runs."""


class MeshWithPartitions(MeshWithLog):
    """Peers with partitions, of which the `founders` hold the replicas.

    Unless a test passes other `settings`, replicas and leaders move only when they have to.
    """

    peer_type = PeerWithStore

    def __init__(
        self,
        *names: str,
        founders: str = "abc",
        partitions: int = 1,
        settings: PartitionParameters | None = None,
        version: int = NEWEST_VERSION,
        **fields: Any,
    ) -> None:
        super().__init__(*names, **fields)
        self.count = partitions
        self.version = ActiveVersion(version)
        self.settings = settings or PartitionParameters(
            balance_ns=HOUR_NS, starting_ns=1, replace_ns=HOUR_NS
        )
        self.isolated: set[str] = set()
        self._keys = itertools.count()
        sites = [Site(self[name].id, name) for name in founders]
        for name in founders:
            self[name].store.apply(found(self[name].id, sites, partitions))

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

    def leader(self, partition: int = 0) -> PeerWithStore | None:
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

    def evacuate(self, name: str) -> None:
        """Begin to move all replicas away from a peer."""
        peer = self[name]
        self.command_partitions(peer, Evacuate(peer.id))

    def crash(self, name: str, is_noticed: bool = True) -> None:
        """Cut a peer's power. Its journal keeps everything, its store only what was synced."""
        peer = self[name]
        peer.partitions, peer.leads, peer.postponed = None, set(), None
        peer.store.lose_power()
        super().crash(name, is_noticed)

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

    def _can_bid(self, worker: bytes, issuer: bytes) -> bool:
        one, other = self.by_id[worker], self.by_id[issuer]
        return self._is_linked(one, other) and one.postponed is None and other.postponed is None

    # Steps.

    def machine_of(self, peer: PeerWithStore) -> Tasks:
        peer.store.open()
        one, other = (random.Random(self.rng.random()) for _ in range(2))
        peer.partitions = Partitions(peer.id, self.settings, peer.store, one)
        peer.partitions.restore((), self.clock())
        return Tasks(
            KeyOf(peer.id), peer.boot, self.parameters, other, compile_schema, Trust(MESH),
            rows=peer.partitions.rows, standby_has=peer.partitions.standby_has,
            version=self.version,
        )  # fmt: skip

    def _member(self, peer: Peer) -> MemberUp:
        return msgspec.structs.replace(super()._member(peer), door=f"tcp://{peer.name}:1")

    def start(self, name: str, *skills: Any, **fields: Any) -> Peer:
        peer = super().start(name, *skills, **fields)
        self.command_partitions(peer, self._member(peer))
        return peer

    def _awake(self) -> list[PeerWithStore]:
        return [peer for peer in self.up() if peer.postponed is None]

    def _next(self) -> int | None:
        dues = [each.deadline() for peer in self._awake() for each in (peer.tasks, peer.partitions)]
        dues += [self._heap[0][0]] if self._heap else []
        return min([due for due in dues if due is not None], default=None)

    def _wake_peers(self) -> None:
        for peer in self._awake():
            for name, machine in ((TASKS, peer.tasks), (PARTITIONS, peer.partitions)):
                due = machine.deadline()
                if due is not None and due <= self.now:
                    self._step_of(peer, name, machine.wake(self.clock()))

    def command(self, peer: PeerWithStore, command: msgspec.Struct) -> tuple[Effect, ...]:
        if peer.postponed is not None:
            peer.postponed.append(lambda: self.command(peer, command))
            return ()
        if isinstance(command, MemberUp) and not self._is_linked(peer, self.by_id[command.peer]):
            return ()
        effects = super().command(peer, command)
        if isinstance(command, MemberUp | MemberDown):
            self.command_partitions(peer, command)
        return effects

    def command_partitions(self, peer: PeerWithStore, command: msgspec.Struct) -> None:
        self._step_of(peer, PARTITIONS, peer.partitions.submit(command, self.clock()))

    def absorb(self, peer: PeerWithStore, effects: tuple[Effect, ...]) -> None:
        self._step_of(peer, TASKS, effects)

    def _step_of(self, peer: PeerWithStore, name: str, effects: tuple[Effect, ...]) -> None:
        """Pass events between the two machines until both are done, then carry out the effects."""
        machines = {TASKS: peer.tasks, PARTITIONS: peer.partitions}
        queue: deque[tuple[str, msgspec.Struct]] = deque()
        outward: list[Effect] = []
        while True:
            outward += effects
            for event in [effect.event for effect in effects if isinstance(effect, Emit)]:
                queue += [(to, each) for to, each in route(event) if to in machines and to != name]
                if isinstance(event, LeadershipStarted):
                    peer.leads.add(event.partition)
                elif isinstance(event, LeadershipEnded):
                    peer.leads.remove(event.partition)
            if not queue:
                break
            name, command = queue.popleft()
            effects = machines[name].submit(command, self.clock())
        peer.partitions.check()
        super().absorb(peer, tuple(outward))

    def _send(self, sender: Peer, to: Peer, message: msgspec.Struct) -> None:
        if not self._is_linked(sender, to):
            return
        if type(message) not in PARTITION_KINDS:
            super()._send(sender, to, message)
        elif not self.drop(sender, to, message) and self.rng.random() >= self.loss:
            data = encode(message)
            self.after(self.delay_ns, lambda: self._deliver_to_partitions(sender, to, data))

    def deliver(self, sender: Peer, to: PeerWithStore, data: bytes) -> None:
        if to.postponed is not None:
            to.postponed.append(lambda: self.deliver(sender, to, data))
        else:
            super().deliver(sender, to, data)

    def _deliver_to_partitions(self, sender: Peer, to: PeerWithStore, data: bytes) -> None:
        if to.postponed is not None:
            to.postponed.append(lambda: self._deliver_to_partitions(sender, to, data))
        elif to.machine is not None:
            message = PARTITION_CODEC.decode(data, BULK_LIMIT)
            effects = to.partitions.receive(sender.id, sender.id, message, self.clock())
            self._step_of(to, PARTITIONS, effects)

    def _perform(self, peer: PeerWithStore, job: msgspec.Struct) -> None:
        if isinstance(job, Write):
            machine = peer.partitions
            peer.store.begin(job)
            self.after(MILLISECOND_NS, lambda: self._finish_write(peer, machine))
        else:
            super()._perform(peer, job)

    def _finish_write(self, peer: PeerWithStore, machine: Partitions | None) -> None:
        if peer.postponed is not None:
            peer.postponed.append(lambda: self._finish_write(peer, machine))
        elif peer.partitions is machine and not peer.is_disk_stalled and peer.store.under_way:
            for answer in [*peer.store.finish(), Written()]:
                self._step_of(peer, PARTITIONS, machine.submit(answer, self.clock()))


def id_of(key: str) -> str:
    return keyed_id("default", key)


def keeping(age_ns: int, **fields: Any) -> TaskParameters:
    """Return parameters with which every ended task and key is kept for this long."""
    ages = ("settled_age_ns", "runs_age_ns", "keys_age_ns", "least_age_ns", "resident_ns")
    return TaskParameters(**dict.fromkeys(ages, age_ns) | fields)


def founded(
    run: Run | None = None,
    founders: str = "abc",
    workers: str = "w",
    hosted: Any = HOSTED,
    **fields: Any,
) -> MeshWithPartitions:
    """Return a mesh in which `a` leads all partitions, and only the `workers` run handlers."""
    made = MeshWithPartitions(*dict.fromkeys(founders + workers), founders=founders, **fields)
    for name in made.peers:
        made.start(name, *(hosted if name in workers else ()), run=run)
    made.lead("a")
    made.run(50 * MILLISECOND_NS)
    return made
