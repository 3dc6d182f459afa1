"""After faults stop, every running peer sees exactly the running peers, at their doors.

Invariants:
    membership-converges: when faults are over, every peer sees exactly those that run, at their
        doors.
    news-is-newer: a peer never reports a member at a lower incarnation than before, unless it has
        restarted or has forgotten that member.
    nobody-buried-alive: in a mesh without faults nobody who runs is declared dead, or said to have
        left.
    only-the-admitted: nobody without a credential of the mesh is taken for a member.
    told-is-learnt: what a peer says of itself is known to every other within three seconds,
        whichever rumours were missed, where nobody is stopped or cut off.
"""

import msgspec

from protocols.machine import SECOND_NS
from protocols.signals import MemberDown, MemberForgotten, MemberSuspected, MemberUp
from simulations.world.observations import AgentsTold, PeerStopped
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


class MembershipConverges:
    """No running peer is held dead for ever, and no stopped or invented one alive.

    What is said of liars does not matter.
    """

    hears = (MemberSuspected,)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Views are compared at the end only: while faults last, they may differ."""
        if isinstance(event, MemberSuspected):
            world.coverage["a member is suspected"] += 1

    def finish(self, world: World) -> None:
        """Compares every running peer's view with who runs."""
        liars = [peer.peer for peer in world.peers if peer.liar is not None]
        running = sorted(peer.peer for peer in world.honest if peer.core is not None)
        for peer in world.honest:
            if peer.core is None:
                continue
            alive = [*peer.core.gossip.alive(), peer.peer]
            seen = sorted(other for other in alive if other not in liars)
            if seen != running:
                names = [
                    world.by_id[other].name if other in world.by_id else "a stranger"
                    for other in seen
                ]
                raise Violation(f"membership-converges: {peer.name} sees {names}")
            self._check_doors(world, peer)

    def _check_doors(self, world: World, peer: SimulatedPeer) -> None:
        assert peer.core is not None, "a peer that does not run sees nobody"
        for other in world.honest:
            contact = peer.core.gossip.contact(other.peer)
            if other.core is None or other is peer:
                continue
            if contact is None or contact.door != other.door:
                raise Violation(f"membership-converges: {peer.name} knows no door of {other.name}")


LEARNT_NS = 3 * SECOND_NS
"""Far less than it takes until the next push-pull."""


class WhatIsToldIsLearnt:
    """What a peer says of itself is known to all soon, whichever rumours were missed."""

    hears = (AgentsTold,)

    def __init__(self, applies: bool) -> None:
        """Only in scenarios in which nobody is stopped, held up or cut off."""
        self._applies = applies

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Looks at everybody's view a while later."""
        said = _incarnation(peer, peer)
        if self._applies and said:
            world.after(LEARNT_NS, lambda: self._compare(world, peer, said))

    def _compare(self, world: World, peer: SimulatedPeer, said: int) -> None:
        for other in world.peers:
            if other.core is not None and _incarnation(other, peer) < said:
                raise Violation(f"told-is-learnt: {other.name} has not heard of {peer.name}")
        world.coverage["what a peer says of itself is known to all"] += 1

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


def _incarnation(observer: SimulatedPeer, peer: SimulatedPeer) -> int:
    """The newest one of a peer that an observer knows, 0 for none."""
    known = None if observer.core is None else observer.core.gossip.record_of(peer.peer)
    return known.incarnation if known is not None else 0


class NewsIsNewer:
    """A late or replayed record never brings back a member's old address or skills."""

    hears = (MemberUp, MemberForgotten, PeerStopped)

    def __init__(self) -> None:
        self._reported: dict[bytes, dict[bytes, int]] = {}
        """The last incarnation that each peer has reported of each member."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compare each report with the same peer's last one."""
        reported = self._reported.setdefault(peer.peer, {})
        match event:
            case PeerStopped():
                reported.clear()
            case MemberForgotten():
                reported.pop(event.peer, None)
            case MemberUp():
                if event.incarnation < reported.get(event.peer, 0):
                    raise Violation(f"news-is-newer: {peer.name} takes old news of {event.name}")
                reported[event.peer] = event.incarnation

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


class OnlyTheAdmittedAreMembers:
    """Nobody without a credential of the mesh is ever taken for a member."""

    hears = (MemberUp,)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """A member that the world does not know was invented."""
        if isinstance(event, MemberUp) and event.peer not in world.by_id and peer.liar is None:
            raise Violation(f"only-the-admitted: {peer.name} takes {event.name} for a member")

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


class NobodyIsBuriedAlive:
    """In a mesh without faults nobody is ever declared dead, or said to have left."""

    hears = (MemberDown,)

    def __init__(self, peaceful: bool) -> None:
        """Only counts, where faults may make a live peer look dead."""
        self._peaceful = peaceful

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """A death of somebody who runs is a mistake; of a liar, no loss."""
        if not isinstance(event, MemberDown) or (event.reason != "dead" and not self._peaceful):
            return
        gone = world.by_id.get(event.peer)
        if gone is None or gone.liar is not None or peer.liar is not None:
            return
        if gone.is_running:
            world.coverage["a running peer is declared dead"] += 1
            if self._peaceful:
                raise Violation(f"nobody-buried-alive: {peer.name} buries {gone.name}")
        else:
            world.coverage["a stopped peer is declared dead"] += 1

    def finish(self, world: World) -> None:
        """Nothing is left to say."""
