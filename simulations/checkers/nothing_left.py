"""At the end of a run nothing is left over: no work, no handler, no storm of messages.

Invariants:
    idle-is-quiet: without work a peer makes few steps a second.
    no-orphan-handlers: when every task has ended no handler runs; one whose task was not recorded,
        and may have been lost with its peer, runs until its time is up.
    drained-is-idle: a peer that is drained says so, has nothing undecided, and starts nothing.
"""

from functools import partial

import msgspec

from protocols.machine import SECOND_NS
from protocols.tasks.commands import Drain
from protocols.tasks.events import Drained
from simulations.world.observations import JobHanded, PeerStarted
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

CHECKED_EVERY_NS = 10 * SECOND_NS
"""Every second these checks took a third of a run. A table that is wrong stays so."""
STEPS_PER_SECOND_LIMIT = 40
"""Steps of a peer without work, in a second; a storm of messages makes thousands."""
IDLE_RECORDS_LIMIT = 64
"""Records of a snapshot beside those of settled tasks."""
DRAIN_NS = 30 * SECOND_NS
LONGEST_NS = 60 * SECOND_NS
"""No handler of a scenario may take longer."""


class CoresHoldTheirInvariants:
    """Asks every running core, now and then, whether its tables are sound and bounded."""

    hears = (PeerStarted,)

    def __init__(self) -> None:
        self._begun = False

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """The first peer that starts begins it all."""
        if not self._begun:
            self._begun = True
            world.after(CHECKED_EVERY_NS, partial(self._look, world))

    def _look(self, world: World) -> None:
        self.finish(world)
        world.after(CHECKED_EVERY_NS, partial(self._look, world))

    def finish(self, world: World) -> None:
        """Checks all."""
        for peer in world.peers:
            if peer.core is not None:
                peer.core.check()


class NothingIsLeft:
    """After the last task has ended peers fall silent, and stop without anything undone."""

    hears = (Drained, JobHanded, PeerStarted)

    def __init__(self) -> None:
        self._drained: dict[str, int] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Note who has drained. A peer that is started again takes work again."""
        match event:
            case PeerStarted():
                self._drained.pop(peer.name, None)
            case Drained():
                self._drained[peer.name] = event.undecided
            case JobHanded() if peer.name in self._drained:
                raise Violation(f"drained-is-idle: {peer.name} still starts {event.task}")

    def _handlings(self, world: World) -> list[tuple[str, tuple[bytes, str, int]]]:
        """What runs, and where."""
        return [
            (peer.name, key)
            for peer in world.honest
            if peer.workers is not None
            for key in peer.workers.handlings
        ]

    def finish(self, world: World) -> None:
        """Lets the mesh idle, then stops every peer in order."""
        before = {peer.name: peer.steps for peer in world.honest}
        world.run(10 * SECOND_NS)
        for peer in world.honest:
            steps = (peer.steps - before[peer.name]) / 10
            if steps > STEPS_PER_SECOND_LIMIT and len(world.honest) == len(world.peers):
                raise Violation(f"idle-is-quiet: {peer.name} makes {steps} steps a second")
        for name, key in self._handlings(world):
            if not world.promises.may_be_lost(key[1]):
                raise Violation(f"no-orphan-handlers: {key[1]}/{key[2]} runs at {name}")
        world.run_until(lambda: not self._handlings(world), LONGEST_NS, SECOND_NS)
        for name, key in self._handlings(world):
            raise Violation(f"no-orphan-handlers: {key[1]}/{key[2]} runs at {name} for ever")
        for peer in world.honest:
            if peer.core is not None:
                peer.submit(Drain())
        running = [peer.name for peer in world.honest if peer.core is not None]
        world.run_until(lambda: all(name in self._drained for name in running), DRAIN_NS, SECOND_NS)
        world.run(SECOND_NS)
        for peer in world.honest:
            if peer.core is not None and self._drained.get(peer.name) != 0:
                told = self._drained.get(peer.name, "nothing")
                raise Violation(f"drained-is-idle: {peer.name} says {told} of undecided tasks")
