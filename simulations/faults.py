"""Carries out a schedule: every fault at its time, and then the peace after it."""

import random
from collections.abc import Callable, Sequence

import msgspec

from protocols.custody.commands import HandOver
from protocols.gossip.commands import Leave as SayGoodbye
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.commands import Drain
from simulations.disk import DiskImage
from simulations.network import NetworkConditions
from simulations.observations import PeerStopped
from simulations.peer import SimulatedPeer
from simulations.schedule import (
    ANY,
    Blackout,
    Clock,
    Conditions,
    Crash,
    Cut,
    Disaster,
    DiskTrouble,
    Fault,
    Join,
    Leave,
    Lose,
    Partition,
    Pause,
    Restore,
    Revoke,
    Slow,
)
from simulations.world import World

PeerFault = Crash | Leave | Pause | Slow | Cut | Clock | DiskTrouble | Restore | Lose
LINK_DEAD_NS = 3 * SECOND_NS
"""After so long without an answer a link's heartbeat gives up."""
CORRUPT = PeerStopped("corrupt")
GOODBYE_NS = 300 * MILLISECOND_NS
DRAINED_NS = 5 * SECOND_NS
"""Who leaves for good is given so long to hand over."""
MEMBERS_LEAST = 3
"""So many peers stay: nobody leaves for good, or is lost, where there are no more."""
PUT_BACK_MS = 50
"""Nobody puts a copy of a disk back, and starts a peer on it, in less: `mesh up` takes longer."""


def to_ns(milliseconds: float) -> int:
    """Convert a time of a schedule to nanoseconds."""
    return round(milliseconds * MILLISECOND_NS)


class Injector:
    """Executes faults. It hears of processes that end, and starts each again."""

    hears = (PeerStopped,)

    def __init__(self, faults: Sequence[Fault]) -> None:
        """Takes a schedule, every `draw` of it drawn."""
        self._faults = faults
        self._is_over = False
        self._returns: dict[str, tuple[float, bool]] = {}
        """How long each peer that is about to die stays down, and whether it moves."""
        self._backups: dict[Restore | Disaster, dict[str, DiskImage]] = {}
        self._images: dict[str, DiskImage] = {}
        """What peers that are down are started on."""
        self._spares: list[SimulatedPeer] = []
        """Peers that have not begun yet."""

    def begin(self, world: World) -> None:
        """Plans all faults; now is their instant 0. Who has not begun yet is a spare."""
        self._spares = [peer for peer in world.peers if not peer.starts]
        for fault in self._faults:
            if isinstance(fault, Restore | Disaster):  # first: both may be due at one instant
                world.after(to_ns(max(0, fault.at_ms - fault.age_ms)), self._backup(world, fault))
            world.after(to_ns(fault.at_ms), self._due(world, fault))

    def _due(self, world: World, fault: Fault) -> Callable[[], None]:
        def strike() -> None:
            if not self._is_over:
                self._strike(world, fault, random.Random(fault.draw or 0))

        return strike

    def _strike(self, world: World, fault: Fault, rng: random.Random) -> None:
        match fault:
            case Partition():
                self._partition(world, fault, rng)
            case Conditions():
                self._impose(world, fault, rng)
            case Join():
                self._begin_spare(world, fault)
            case Blackout():
                self._black_out(world, fault, rng)
            case Revoke() | Disaster():
                pass  # they need partitions: see `partition_faults.py`
            case _:
                peer = self._victim(world, fault.peer, rng)
                if peer is not None:
                    self._befall(world, fault, peer, rng)

    def _befall(
        self, world: World, fault: PeerFault, peer: SimulatedPeer, rng: random.Random
    ) -> None:
        match fault:
            case Crash():
                self._crash(world, fault, peer)
            case Leave():
                self._leave(world, fault, peer)
            case Pause():
                self._pause(world, fault, peer)
            case Slow():
                note_strike(world, peer.name, fault, "slow")
                peer.speed = 1 / fault.factor
                if fault.for_ms:
                    world.after(to_ns(fault.for_ms), lambda: setattr(peer, "speed", 1.0))
            case Cut():
                self._cut(world, fault, peer, rng)
            case DiskTrouble():
                self._trouble_disk(world, fault, peer, rng)
            case Clock():
                self._trouble_clocks(world, fault, peer)
            case Restore():
                self._restore(world, fault, peer)
            case Lose():
                self._lose(world, fault, peer)

    def _victim(self, world: World, who: str, rng: random.Random) -> SimulatedPeer | None:
        """The peer that a fault means, where there is such a one now."""
        peers = world.peers
        match who:
            case "working":
                peers = [p for p in peers if p.workers is not None and p.workers.handlings] or peers
            case "busy":
                peers = [p for p in peers if p.core is not None and p.core.tasks.undecided] or peers
            case name if name != ANY:
                return _named(world, name)
        return rng.choice(peers)

    # Processes.

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Whatever a process died of, it is started again."""
        if event == CORRUPT:
            peer.is_gone = True
        # After peace too: a goodbye that was under way ends its process.
        if peer.is_gone:
            return
        down_ms, moved = self._returns.pop(peer.name, (1_000.0, False))
        world.after(to_ns(down_ms), lambda: self._restart(world, peer, moved))

    def finish(self, world: World) -> None:
        """Nothing is left to say."""

    def _restart(self, world: World, peer: SimulatedPeer, moved: bool = False) -> None:
        if peer.core is not None or peer.is_gone or peer in self._spares:
            return
        peer.disk.mend()
        image = self._images.pop(peer.name, None)
        if image is not None:
            # Whose disk is empty knows that. An older copy looks as good as any.
            peer.forgot(peer.disk.restore(image))
            peer.is_doubted |= image.boot > 0  # a journal notices that it is a copy
        if moved:
            world.coverage["a peer comes back at another door"] += 1
            peer.door = f"{peer.address}/{peer.disk.boot + 1}"
        peer.start()

    def _crash(self, world: World, fault: Crash, peer: SimulatedPeer) -> None:
        """Kill -9: at once, or between two effects that are released."""
        if peer.core is None:
            return
        note_strike(world, peer.name, fault, "crash")
        self._returns[peer.name] = (fault.down_ms, fault.moved)
        why = "power" if fault.power else "crash"
        if fault.power:
            world.coverage["power cut"] += 1
            for other in world.peers:
                if other.machine == peer.machine and other is not peer and other.core is not None:
                    world.coverage["several peers lose power with their machine"] += 1
                    self._returns[other.name] = (fault.down_ms, False)
                    other.stop(why)
        if fault.fuse is not None:
            peer.fuse, peer.fuse_why = fault.fuse, why
        else:
            peer.stop(why)

    def _black_out(self, world: World, fault: Blackout, rng: random.Random) -> None:
        note_strike(world, "", fault, "blackout")
        for peer in world.peers:
            down_ms = rng.uniform(0, fault.down_ms)
            if peer.core is not None:
                self._returns[peer.name] = (down_ms, False)
                peer.stop("power" if fault.power else "crash")

    def _leave(self, world: World, fault: Leave, peer: SimulatedPeer) -> None:
        if not peer.is_running:
            return
        if fault.for_good:
            self._retire(world, fault, peer)
            return
        note_strike(world, peer.name, fault, "leave")
        peer.submit(SayGoodbye())
        core = peer.core

        def stop() -> None:
            if peer.core is core:
                self._returns[peer.name] = (fault.down_ms, fault.moved)
                peer.stop("left")

        world.after(GOODBYE_NS, stop)

    def _retire(self, world: World, fault: Leave, peer: SimulatedPeer) -> None:
        """Drained, it hands over what it keeps; then it says goodbye, and never comes back."""
        if not self._may_go(world):
            return
        note_strike(world, peer.name, fault, "leave for good")
        peer.is_gone = True
        peer.submit(Drain())
        if peer.core is not None:
            peer.submit(HandOver())

        def say_goodbye() -> None:
            if peer.core is not None:
                peer.submit(SayGoodbye())
            world.after(GOODBYE_NS, stop)

        def stop() -> None:
            peer.stop("left")
            peer.forgot(0)

        world.after(DRAINED_NS, say_goodbye)
        world.after(to_ns(fault.down_ms), lambda: self._begin_spare(world, fault))

    def _may_go(self, world: World) -> bool:
        """Whether enough peers are there without one more."""
        there = [p for p in world.peers if not p.is_gone and p not in self._spares]
        return len(there) > MEMBERS_LEAST

    def _lose(self, world: World, fault: Lose, peer: SimulatedPeer) -> None:
        """The machine is gone, and what was on its disk."""
        if peer.core is None or not self._may_go(world):
            return
        note_strike(world, peer.name, fault, "lose")
        peer.is_gone = True
        peer.stop()
        peer.forgot(0)
        world.after(to_ns(fault.down_ms), lambda: self._begin_spare(world, fault))

    def _begin_spare(self, world: World, fault: Fault) -> None:
        """The next spare peer joins the mesh, where there is one."""
        if self._spares and not self._is_over:
            peer = self._spares.pop(0)
            note_strike(world, peer.name, Join(at_ms=fault.at_ms), "join")
            peer.start()

    def _pause(self, world: World, fault: Pause, peer: SimulatedPeer) -> None:
        if peer.core is None:
            return
        note_strike(world, peer.name, fault, "pause")
        if peer.workers is not None and peer.workers.handlings:
            world.coverage["pause with handlers running"] += 1
        peer.paused_until = max(peer.paused_until, world.now + to_ns(fault.for_ms))

    # Disks.

    def _trouble_disk(
        self, world: World, fault: DiskTrouble, peer: SimulatedPeer, rng: random.Random
    ) -> None:
        core = peer.core
        if core is None:
            return
        disk = peer.disk
        match fault.kind:
            case "full" | "failing":
                disk.room = fault.room
                self._returns[peer.name] = (fault.down_ms, False)
            case "hanging":
                disk.stuck_for_ns = to_ns(fault.for_ms)
                self._returns[peer.name] = (fault.down_ms, False)
            case "slow":
                disk.slow_ns = to_ns(fault.slow_ms)
            case "rot" | "rot-in-log":
                if not disk.rot(fault.kind == "rot-in-log", rng):
                    return
        note_strike(world, peer.name, fault, f"disk: {fault.kind}")

        def mended() -> None:
            if peer.core is core:
                disk.mend()

        world.after(to_ns(fault.for_ms), mended)

    def _backup(self, world: World, fault: Restore | Disaster) -> Callable[[], None]:
        def take() -> None:
            copies = {peer.name: peer.disk.copy(world.now) for peer in world.peers}
            self._backups[fault] = copies

        return take

    def _restore(self, world: World, fault: Restore, peer: SimulatedPeer) -> None:
        if peer.core is None:
            return
        note_strike(world, peer.name, fault, "restore")
        self._returns[peer.name] = (max(PUT_BACK_MS, fault.down_ms), False)
        if fault.wiped:
            world.coverage["a disk is wiped"] += 1
        image = DiskImage(0, 0, (), 0) if fault.wiped else self._backups[fault][peer.name]
        self._images[peer.name] = image
        peer.stop()

    def _trouble_clocks(self, world: World, fault: Clock, peer: SimulatedPeer) -> None:
        note_strike(world, peer.name, fault, "clock")
        if fault.drift_ppm:
            world.coverage["clocks drift"] += 1
            peer.clocks.drift(fault.drift_ppm, world.now)
            peer.clocks_changed()
        if fault.jump_ms:
            if peer.core is not None and peer.core.tasks.undecided:
                world.coverage["a wall clock jumps with tasks undecided"] += 1
            peer.clocks.jump(to_ns(fault.jump_ms))

    # The network.

    def _cut(self, world: World, fault: Cut, peer: SimulatedPeer, rng: random.Random) -> None:
        others = [each for each in world.peers if each is not peer]
        other = rng.choice(others) if fault.other == ANY else _named(world, fault.other)
        note_strike(world, peer.name, fault, "cut" if fault.both else "cut one way")
        pairs = [(peer, other)]
        if fault.both:
            pairs.append((other, peer))
        self._sever(world, pairs, fault.for_ms)

    def _partition(self, world: World, fault: Partition, rng: random.Random) -> None:
        peers = rng.sample(world.peers, len(world.peers))
        near = peers[: rng.randint(1, len(peers) - 1)] if len(peers) > 1 else []
        if fault.near:
            near = [_named(world, name) for name in fault.near]
        far = [peer for peer in world.peers if peer not in near]
        note_strike(world, "", fault, "partition one way" if fault.one_way else "partition")
        pairs = [(b, a) for a in near for b in far]
        if not fault.one_way:
            pairs += [(a, b) for a in near for b in far]
        self._sever(world, pairs, fault.for_ms)

    def _sever(
        self, world: World, pairs: list[tuple[SimulatedPeer, SimulatedPeer]], for_ms: float
    ) -> None:
        for sender, receiver in pairs:
            world.network.cut(sender.peer, receiver.peer)
            world.after(LINK_DEAD_NS, self._heartbeat(world, sender, receiver))
        mended = [(sender.peer, receiver.peer) for sender, receiver in pairs]
        world.after(to_ns(for_ms), lambda: world.network.mend(mended))

    def _heartbeat(
        self, world: World, sender: SimulatedPeer, receiver: SimulatedPeer
    ) -> Callable[[], None]:
        def check() -> None:
            if sender.core is None or not world.network.is_cut(sender.peer, receiver.peer):
                return
            if sender.links.pop(receiver.peer, None) is not None:
                sender.link_broken(receiver)()

        return check

    def _impose(self, world: World, fault: Conditions, rng: random.Random) -> None:
        note_strike(world, "", fault, "conditions")
        conditions = NetworkConditions(
            delay_least_ns=to_ns(fault.delay_least_ms),
            delay_most_ns=to_ns(fault.delay_most_ms),
            loss=fault.loss,
            duplication=fault.duplication,
            reorder=fault.reorder,
            shape=fault.shape,
            bandwidth=fault.bandwidth,
        )
        ends = []
        for who in (fault.peer, fault.other):
            peer = self._victim(world, who, rng) if who else None
            ends.append(b"" if peer is None else peer.peer)
        imposition = world.network.impose(conditions, *ends)
        if fault.for_ms:
            world.after(to_ns(fault.for_ms), lambda: world.network.lift(imposition))

    def make_peace(self, world: World) -> None:
        """Everything is mended and restarted; no fault follows."""
        self._is_over = world.is_at_peace = True
        world.network.heal()
        for peer in world.peers:
            peer.fuse = None
            peer.disk.mend()
            peer.speed = 1.0
            peer.clocks.mend(world.now)
            peer.clocks_changed()
            self._restart(world, peer)


def note_strike(world: World, name: str, fault: Fault, what: str) -> None:
    """Count a fault as coverage, and put it into the trace."""
    world.coverage[what] += 1
    world.note(name, "fault", fault)


def _named(world: World, name: str) -> SimulatedPeer:
    return next(peer for peer in world.peers if peer.name == name)
