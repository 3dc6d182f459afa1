"""The fault that destroys a whole mesh, and the operator who restores it and appoints electors."""

import random
from collections.abc import Callable, Sequence
from functools import partial

from protocols.machine import MILLISECOND_NS
from protocols.voting.chain import FIRST_EPOCH
from protocols.voting.commands import ProposeElectorate
from simulations.faults.backups import MemoryBackup, restore, take_backup
from simulations.faults.injector import Injector, note_strike, to_ns
from simulations.schedule import Fault, RestoreMesh
from simulations.workloads.refunds import BackupTaken, MeshRestored
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

APPOINT_NS = 500 * MILLISECOND_NS
VOTES, SETTLED_NS = 6, 4 * MILLISECOND_NS
"""So many votes are opened within about the time that a change of electors takes."""
Act = Callable[[World], None]


class RestoreInjector(Injector):
    """Carries out all faults of a scenario with a ``[refunds]`` table."""

    def __init__(self, faults: Sequence[Fault], ambushes: float, vote: Act, resume: Act) -> None:
        """`vote` and `resume` make a client's and an operator's request."""
        super().__init__(faults, ambushes)
        self._vote, self._resume = vote, resume
        self._steps_left = 0
        self._newcomers: list[SimulatedPeer] = []

    @property
    def is_done(self) -> bool:
        """Whether no restore, appointment or departure is under way."""
        return super().is_done and not self._steps_left and not self._newcomers

    def _strike_now(self, world: World, fault: Fault, rng: random.Random) -> None:
        if not isinstance(fault, RestoreMesh):
            super()._strike_now(world, fault, rng)
        elif self._spares and self.is_done and (backup := take_backup(world)) is not None:
            world.observe(world.members[0], BackupTaken(backup.manifest.electors))
            hosts = self._spares[: rng.choice(fault.hosts)]
            self._later(
                world, fault.age_ms, partial(self._destroy, world, fault, backup, hosts, rng)
            )
        else:
            self._postpone(world, fault)

    def _later(self, world: World, delay_ms: float, step: Callable[[], None]) -> None:
        def take() -> None:
            self._steps_left -= 1
            step()

        self._steps_left += 1
        world.after(to_ns(delay_ms), take)

    def _destroy(
        self, world: World, fault: RestoreMesh, backup: MemoryBackup, hosts: list[SimulatedPeer],
        rng: random.Random,
    ) -> None:  # fmt: skip
        note_strike(world, "", fault, "the mesh is restored")
        for peer in world.members:
            self._remove(peer, "crash")
        at_ms = fault.down_ms
        self._later(world, at_ms, partial(self._found, world, backup, hosts[0]))
        for peer in hosts[1:]:
            at_ms += rng.uniform(0, fault.apart_ms)
            self._later(world, at_ms, partial(self._join, world, peer))
        if rng.random() < fault.resumed:
            self._later(world, at_ms + fault.apart_ms, partial(self._resume, world))

    def _found(self, world: World, backup: MemoryBackup, peer: SimulatedPeer) -> None:
        self._spares.remove(peer)
        restore(world, backup, peer)
        world.bundle = world.sign_roll(FIRST_EPOCH, (peer.peer,))
        world.observe(peer, MeshRestored())
        peer.start()
        world.after(APPOINT_NS, partial(self._vote, world))

    def _begin_spare(self, world: World, fault: Fault) -> None:
        if self._spares and not (self._is_over or self._steps_left):
            note_strike(world, self._spares[0].name, fault, "join")
            self._join(world, self._spares[0])

    def _join(self, world: World, peer: SimulatedPeer) -> None:
        self._spares.remove(peer)
        peer.start()
        self._newcomers.append(peer)
        if len(self._newcomers) == 1:
            world.after(APPOINT_NS, partial(self._appoint, world, is_first_try=True))

    def _appoint(self, world: World, is_first_try: bool) -> None:
        """Make the newcomers electors one by one, as a peer does after ``invite --elector``."""
        epoch, electors = world.rolls[world.bundle]
        later = world.sign_roll(epoch + 1, (*electors, self._newcomers[0].peer))
        present = [peer for peer in world.homes if peer.peer in electors]
        is_settled = any(peer.core and peer.core.voting.bundle == later for peer in present)
        if is_settled:
            world.coverage["an elector joins"] += 1
            world.bundle = later
            del self._newcomers[0]
        elif present:
            present[0].submit(ProposeElectorate(later))
            for _ in range(VOTES * is_first_try):
                world.after(world.rng.randrange(SETTLED_NS), partial(self._vote, world))
        if self._newcomers:
            world.after(APPOINT_NS, partial(self._appoint, world, is_settled))
