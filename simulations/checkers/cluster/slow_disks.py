"""Checks who leads, and what the members know, against the true speed of the disks.

Invariants:
    slow-disks-lead-nothing: a peer whose syncs have been slow for a while leads no partition that
        has a voter with a sound disk.
    slow-disks-are-named: every peer then reports it, and none reports a disk that was never slow.
"""

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.routes import peer_of
from protocols.signals import SLOW_DISK
from simulations.world.observations import WriteBegan
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

SLOW_NS = 250 * MILLISECOND_NS
NOTICED_NS, NOTICED_SYNCS = 5 * SECOND_NS, 12
"""A peer has this long, plus the time of so many of its syncs, to notice and to hand over."""


class SlowDisksLeadNothing:
    """Looks whenever any peer begins a write, which every commit and election needs."""

    def __init__(self, applies: bool) -> None:
        self.hears = (WriteBegan,) if applies else ()
        self._due: dict[str, int] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Note a disk's first slow sync, and judge the disks that have been slow for long."""
        assert isinstance(event, WriteBegan)
        if event.write.sync and (slow_ns := peer.disk.slow_ns) > SLOW_NS:
            self._due.setdefault(peer.name, world.now + NOTICED_NS + NOTICED_SYNCS * slow_ns)
        for each in world.peers:
            if each.disk.slow_ns <= SLOW_NS:
                self._due.pop(each.name, None)
            if world.now > self._due.get(each.name, world.now):
                _require_no_leadership(world, each)
                _require_report(peer, each, is_slow=True)
            elif not each.disk.slowest_ns:
                _require_report(peer, each, is_slow=False)

    def finish(self, world: World) -> None:
        """Do nothing, because all disks have been mended by now."""


def _require_no_leadership(world: World, slow: SimulatedPeer) -> None:
    sound = {each.peer for each in world.peers if not each.disk.slowest_ns}
    for replica in slow.core.partitions.status() if slow.core else ():
        if replica.role == "leader" and not sound.isdisjoint(map(peer_of, replica.voters)):
            raise Violation(f"slow-disks-lead-nothing: {slow.name} leads {replica.partition}")
    world.coverage["a slow disk leads nothing"] += 1


def _require_report(observer: SimulatedPeer, peer: SimulatedPeer, is_slow: bool) -> None:
    if observer.core and (SLOW_DISK in observer.core.partitions.troubles.of(peer.peer)) != is_slow:
        said = "sound" if is_slow else "slow"
        raise Violation(f"slow-disks-are-named: {observer.name} calls {peer.name}'s disk {said}")
