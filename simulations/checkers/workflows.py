"""A workflow goes on where it was: what had ended is not done again, and nobody can tell a replay.

Invariants:
    finished-once: a workflow's function that ended on record does not run in a later attempt.
    same-answer: whatever a workflow was told of a step, later attempts are told at its place.
    right-run: a workflow's result is what its program gives for the ends of its steps.
    same-state: a workflow that began anew has the state with which the attempt before had ended.
"""

from typing import Any, NamedTuple

import msgspec

from protocols.machine import Instant
from protocols.tasks.events import TasksSettled
from protocols.tasks.messages import DONE, OPEN
from simulations.observations import AttemptBegan, RedriveAsked, ShardForgot, StepRan, StepSeen
from simulations.peer import SimulatedPeer
from simulations.programs import FLOW, Anew, StepFailed, Told, Unaccounted, result_of
from simulations.world import Violation, World

Name = tuple[bytes, str]
"""A task, by its custodian and its id."""


class Seen(NamedTuple):
    """How a step ended, and the first attempt that was told."""

    told: Told
    attempt: int


class Followed:
    """One workflow, as far as its handler got to know of it."""

    def __init__(self, value: dict[str, int]) -> None:
        self.value = value
        self.began_at: Instant = 0
        self.states: dict[int, list[Any] | None] = {}
        """What each generation began with."""
        self.seen: dict[int, dict[str, Seen]] = {}
        """The steps of each generation."""
        self.redriven: dict[int, int] = {}
        """The newest attempt when steps that had failed were to be made anew."""
        self.failed: dict[int, dict[str, Seen]] = {}
        """Those steps: they stay as they were where the workflow was not dead after all."""


class WorkflowsGoOn:
    """Compares all that the attempts at a workflow get to know with each other.

    Where its custodian's disk forgot something a workflow may find less than there was; of those
    that ran then nothing is said.
    """

    hears = (AttemptBegan, StepRan, StepSeen, TasksSettled, RedriveAsked, ShardForgot)

    def __init__(self) -> None:
        self._flows: dict[Name, Followed] = {}
        self._forgotten: dict[Name, None] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows attempts and their steps."""
        match event:
            case AttemptBegan() if event.skill == FLOW:
                self._began(world, event)
            case StepRan():
                self._ran(event)
            case StepSeen():
                self._saw(world, event)
            case TasksSettled():
                for settled in event.settled:
                    flow = self._flows.get((peer.peer, settled.task))
                    if flow is not None and settled.state == DONE:
                        self._returned(settled.task, flow, msgspec.msgpack.decode(settled.value))
            case RedriveAsked():
                self._redriven(world, (peer.peer, event.task))
            case ShardForgot():
                for name in [name for name in self._flows if name[0] == peer.peer]:
                    if event.frees(name[1]):
                        del self._flows[name]
                        self._forgotten[name] = None

    def _began(self, world: World, event: AttemptBegan) -> None:
        name = (event.custodian, event.task)
        if name in self._forgotten:
            return
        flow = self._flows.get(name)
        if flow is None:
            flow = self._flows[name] = Followed(event.value)
        elif event.attempt > 1:
            world.coverage["a workflow is replayed"] += 1
        generation = event.generation
        if generation and generation not in flow.states:
            before = flow.states.get(generation - 1)
            end = _end_of(flow, generation - 1, before, event.task)
            if not isinstance(end, Anew) or end.state != event.state:
                raise Violation(f"same-state: {event.task} goes on with {event.state}, not {end}")
        if flow.states.setdefault(generation, event.state) != event.state:
            raise Violation(f"same-state: {event.task} has two states in generation {generation}")

    def _ran(self, event: StepRan) -> None:
        flow = self._flows.get((event.custodian, event.task))
        seen = flow and flow.seen.get(event.generation, {}).get(event.place)
        if seen and event.attempt >= seen.attempt:
            raise Violation(
                f"finished-once: {event.task} runs {event.place} in attempt {event.attempt}, "
                f"and attempt {seen.attempt} was told that it had ended"
            )

    def _saw(self, world: World, event: StepSeen) -> None:
        flow = self._flows.get((event.custodian, event.task))
        if flow is None:
            return
        told = Told(event.state, event.value, event.error_kind)
        if told.state == OPEN:
            raise Violation(f"same-answer: {event.task} is told that {event.place} is open")
        steps = flow.seen.setdefault(event.generation, {})
        before = steps.get(event.place)
        if before is None:
            steps[event.place] = Seen(told, event.attempt)
        elif before.told != told:
            if event.attempt <= flow.redriven.get(event.generation, 0):
                return  # an attempt from before the redriving knows the old ends
            raise Violation(
                f"same-answer: {event.task} was told {before.told} of {event.place} in attempt "
                f"{before.attempt}, and {told} in attempt {event.attempt}"
            )
        elif before.attempt != event.attempt:
            world.coverage["a later attempt is told the same"] += 1

    def _returned(self, task: str, flow: Followed, value: Any) -> None:
        if flow.redriven:
            return  # an attempt from before may have returned
        generation = max(flow.states)
        end = _end_of(flow, generation, flow.states[generation], task)
        if end != value:
            raise Violation(f"right-run: {task} gave {value}, and its steps say {end}")

    def _redriven(self, world: World, name: Name) -> None:
        flow = self._flows.get(name)
        if flow is None:
            return
        world.coverage["a workflow is redriven"] += 1
        for generation, steps in flow.seen.items():
            newest = max((seen.attempt for seen in steps.values()), default=0)
            flow.redriven[generation] = newest
            for place in [place for place, seen in steps.items() if seen.told.state != DONE]:
                flow.failed.setdefault(generation, {})[place] = steps.pop(place)

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


def _end_of(flow: Followed, generation: int, state: list[Any] | None, task: str) -> Any:
    steps = flow.failed.get(generation, {}) | flow.seen.get(generation, {})
    ends = {place: seen.told for place, seen in steps.items()}
    try:
        return result_of(flow.value, state, ends)
    except StepFailed as failure:
        return failure
    except Unaccounted as missing:
        raise Violation(f"right-run: {task} ended, and nobody was told of {missing}") from None
