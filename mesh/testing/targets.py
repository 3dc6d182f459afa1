"""Latency targets as demands of a test, in virtual time."""

import msgspec

from protocols.tasks.events import TasksAccepted, TasksTimed, Timing
from simulations.peer import SimulatedPeer
from simulations.world import World

MISSES_SHOWN = 10


class Targets:
    """Hears which tasks missed their skills' targets, and which task asked for which."""

    hears = (TasksAccepted, TasksTimed)

    def __init__(self) -> None:
        self._parents: dict[str, str] = {}
        self._timed: dict[str, Timing] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Takes an event of a peer."""
        if isinstance(event, TasksAccepted):
            for task in event.tasks:
                self._parents.setdefault(task, event.parent)
        elif isinstance(event, TasksTimed):
            self._timed |= {each.task: each for each in event.tasks if each.target_ms}

    def finish(self, world: World) -> None:
        """A missed target breaks no invariant."""

    def demand(self, run: str = "") -> None:
        """Demands their targets of the tasks that have ended: of one and all below it, or of all.

        Raises:
            AssertionError: some were late, or none has a target.
        """
        timed = [each for each in self._timed.values() if self._is_below(each.task, run)]
        if not timed:
            raise AssertionError(
                "no task with a target has ended: say @agent.skill(target=SECONDS)"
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
