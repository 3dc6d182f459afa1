"""A done task has the result that its skill computes from its input.

Invariants:
    right-result: what is told as a result is what the handler computes, or what a handler of that
        task wrongly answered.
"""

import msgspec

from protocols.tasks.events import ChildrenAccepted, TasksAccepted, TasksSettled
from simulations.workloads.takers import QUEUE
from simulations.world.modelled_agents import WRONG, answer
from simulations.world.observations import WrongAnswer
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


class ResultsAreRight:
    """The result that a leader reports for a task is what its handler computes.

    Where a handler of the task gave a wrong answer, that one may be told instead: an
    ordinary task trusts the one worker that ran it. What children give shows in the
    results of their parents.
    """

    hears = (TasksAccepted, ChildrenAccepted, TasksSettled, WrongAnswer)

    def __init__(self) -> None:
        self._expected: dict[str, object] = {}
        self._wrong: dict[str, None] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compares results with what was submitted under each request number."""
        if isinstance(event, TasksAccepted | ChildrenAccepted) and event.request:
            specs = world.requests[event.request]
            if len(specs) != len(event.tasks):
                raise Violation(f"right-result: {len(event.tasks)} ids for {len(specs)} tasks")
            for task, spec in zip(event.tasks, specs, strict=True):
                if spec.skill != QUEUE:  # `handlers/takers.py` checks its results.
                    self._expected[task] = answer(spec.skill, msgspec.msgpack.decode(spec.input))
        elif isinstance(event, WrongAnswer):
            self._wrong[event.task] = None
        elif isinstance(event, TasksSettled):
            for settled in event.settled:
                expected = self._expected.get(settled.task)
                if settled.state == "done" and expected is not None:
                    value = msgspec.msgpack.decode(settled.value)
                    is_wrong = value == WRONG and settled.task in self._wrong
                    if is_wrong:
                        world.coverage["a wrong answer is believed"] += 1
                    elif value != expected:
                        raise Violation(f"right-result: {settled.task} gave {value!r}")

    def finish(self, world: World) -> None:
        """Do nothing, because all checks are made during the run."""
