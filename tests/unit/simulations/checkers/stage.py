"""A small simulated run whose checker is told of things that did not happen."""

from collections.abc import Callable

import msgspec

from protocols.machine import SECOND_NS
from protocols.tasks.commands import TaskSpec
from protocols.wire import encode
from simulations.world.modelled_agents import ModelledSkill
from simulations.world.world import Checker, World

INPUT = {"index": 7}
SPEC = TaskSpec(skill="work", input=msgspec.Raw(encode(INPUT)))
SKILL = ModelledSkill("work", slots=2)


class Stage:
    """Two peers that run, and a checker that is told what did not happen."""

    def __init__(self, make: Callable[[], Checker]) -> None:
        self.world = World(1, 2)
        self.one, self.two = self.world.peers
        for peer in self.world.peers:
            peer.start((SKILL,))
        assert self.world.run_until(self.world.promises.is_led, 10 * SECOND_NS, SECOND_NS)
        self.world.run(SECOND_NS)
        self.world.requests[1] = (SPEC,)
        self.checker = make()

    def tell(self, *events: msgspec.Struct) -> None:
        for event in events:
            assert isinstance(event, self.checker.hears), "it would never hear of it"
            self.checker.event(self.world, self.one, event)

    def finish(self) -> None:
        self.checker.finish(self.world)
