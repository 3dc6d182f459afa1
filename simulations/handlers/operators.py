"""Operators who pause skills and runs for a while, and change the priorities of runs.

They use the peers' real services, and ask again elsewhere if a request fails or gets no answer.

Invariants:
    paused-stays-put: no host runs an attempt that was sent after its pause was confirmed, and
        before anybody asked to resume it, unless the answer named its sender as missing. A request
        to cancel a run ends the pause of that run too.
    pauses-can-end: every pause is resumed in the end.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from protocols.machine import SECOND_NS
from protocols.tasks.events import AttemptsStarted
from simulations.handlers.hosting import ask_some_peer
from simulations.workloads.operators import OperatorLoad
from simulations.world.observations import CancelAsked, JobHanded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

PAUSED_NS = 6 * SECOND_NS
"""A pause lasts for up to this long."""
Target = tuple[str, str]


class Operators:
    """The operators of a run."""

    hears = (AttemptsStarted, CancelAsked, JobHanded)

    def __init__(self, load: OperatorLoad, rng: random.Random) -> None:
        self._load = load
        self._rng = rng
        self._latest: JobHanded | None = None
        self._busy: dict[Target, None] = {}
        """What an operator is pausing, has paused or is resuming."""
        self._paused: dict[Target, list[str]] = {}
        """The confirmed pauses, and the peers that were missing."""
        self._forbidden: set[tuple[bytes, str, int]] = set()
        self._cancelled: set[Target] = set()

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan the requests."""
        for act in [self._pause] * self._load.pauses + [self._prioritise] * self._load.priorities:
            world.after(self._rng.randrange(duration_ns), partial(act, world))

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow the attempts."""
        if isinstance(event, JobHanded):
            self._latest = event
            if (event.leader, event.task, event.attempt) in self._forbidden:
                raise Violation(f"paused-stays-put: {peer.name} runs {event.task}")
        elif isinstance(event, CancelAsked):
            self._cancelled.add(("task", event.task))
        elif isinstance(event, AttemptsStarted) and self._paused:
            held = {target for target, missing in self._paused.items() if peer.name not in missing}
            held -= self._cancelled
            for key in event.attempts:
                above = list(world.lineage.of(key.task))
                # A shared child belongs to only one of its callers.
                runs = [] if world.promises.shared.keys() & above else above
                if held & {("skill", event.skill), *[("task", run) for run in runs]}:
                    self._forbidden.add((peer.peer, key.task, key.attempt))

    def finish(self, world: World) -> None:
        """Check that nothing is left paused."""
        if not world.run_until(lambda: not self._busy, 5 * PAUSED_NS, SECOND_NS):
            raise Violation(f"pauses-can-end: {list(self._busy)} could not be resumed")

    def _prioritise(self, world: World) -> None:
        def answered(told: Any) -> None:
            world.coverage["a priority is changed"] += told is not None

        if self._latest is not None:
            run = self._rng.choice(list(world.lineage.of(self._latest.task)))
            self._ask(
                world, "priority", {"task": run, "priority": self._rng.randint(-2, 2)}, answered
            )

    def _pause(self, world: World) -> None:
        if self._latest is None:
            return
        runs = [("task", run) for run in world.lineage.of(self._latest.task)]
        target = self._rng.choice([("skill", self._latest.skill), *runs])

        def answered(told: Any) -> None:
            if told is not None and not told["missing"]:
                world.coverage[f"a {told['kind']} is paused"] += 1
                self._paused[target] = told["missing_peers"]
            world.after(self._rng.randrange(PAUSED_NS), partial(self._resume, world, target))

        if target not in self._busy:
            self._busy[target] = None
            self._ask(world, "pause", dict([target]), answered)

    def _resume(self, world: World, target: Target) -> None:
        def answered(told: Any) -> None:
            if told is None:
                world.after(SECOND_NS, partial(self._resume, world, target))
            else:
                del self._busy[target]

        self._paused.pop(target, None)
        self._ask(world, "resume", dict([target]), answered)

    def _ask(
        self, world: World, verb: str, arguments: dict[str, Any], then: Callable[[Any], None]
    ) -> None:
        """Call `then` once: with the answer, or with None after a refusal or the peer's death."""
        ask_some_peer(
            world,
            self._rng,
            lambda services: services.pauses.verbs()[f"queue.{verb}"](arguments, "operator"),
            lambda told, _: then(told),
        )
