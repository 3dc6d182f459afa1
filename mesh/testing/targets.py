"""Checks the latency targets of skills in virtual time, for `LocalMesh.assert_targets`."""

import msgspec

from protocols.tasks.events import TasksAccepted, TasksTimed, Timing
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

MISSES_SHOWN = 10


class Targets:
    """Tracks the latency of tasks that have a target, and which task submitted which."""

    hears = (TasksAccepted, TasksTimed)

    def __init__(self) -> None:
        self._parents: dict[str, str] = {}
        self._timed: dict[str, Timing] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Notes the parents of accepted tasks and the latencies of finished ones."""
        if isinstance(event, TasksAccepted):
            for task in event.tasks:
                self._parents.setdefault(task, event.parent)
        elif isinstance(event, TasksTimed):
            self._timed |= {each.task: each for each in event.tasks if each.target_ms}

    def finish(self, world: World) -> None:
        """Does nothing, because a missed latency target breaks no invariant."""

    def demand(self, run: str = "") -> None:
        """Asserts that finished tasks met their latency targets.

        If `run` is given, only that task and its descendants are checked.

        Raises:
            AssertionError: Some tasks were late, or no finished task has a target.
        """
        timed = [each for each in self._timed.values() if self._is_below(each.task, run)]
        if not timed:
            raise AssertionError(
                "no task with a target has ended: set a latency target with "
                "@agent.skill(target=SECONDS)"
            )
        late = [each for each in timed if each.took_us > each.target_ms * 1000]
        if not late:
            return
        late.sort(key=lambda each: each.target_ms / each.took_us)
        lines = [f"{len(late)} of {len(timed)} tasks missed their targets, the worst first:"]
        lines += [
            f"  {each.skill} took {each.took_us / 1e6:.3f} s, its target is "
            f"{each.target_ms / 1000:g} s (task {each.task})"
            for each in late[:MISSES_SHOWN]
        ]
        raise AssertionError("\n".join(lines))

    def _is_below(self, task: str, top: str) -> bool:
        while task and task != top:
            task = self._parents.get(task, "")
        return task == top
