"""Finds the timers of workflows that ran out beside a long fault, so that a story can name them."""

from collections.abc import Callable, Iterable

from mesh.agent.records.step_records import DONE, SLEEP
from mesh.testing.long_waits import kept
from mesh.testing.unnoticed import OUT_OF_TIME
from protocols.machine import SECOND_NS
from protocols.tasks.events import StepView, TaskView
from simulations.executor.probes import Attempt, Effect
from simulations.world.world import World

TOLD_MOST = 3
LATE_S = 20
"""A timer that ends so long after a fault may still be its victim, because the work has to end."""


class Timers:
    """The sleeps, time limits and timeouts of one run.

    Attributes:
        told: A sentence for each of the first few that have run out.
    """

    def __init__(self, world: World, wall_ns: Callable[[], int]) -> None:
        """Takes the simulation, and what tells its date."""
        self._world, self._wall_ns = world, wall_ns
        self._lines: dict[tuple[str, str], str] = {}
        self._faults: list[tuple[int, int]] = []
        self.told: list[str] = []

    def set(self, attempt: Attempt, wait: Effect, line: str) -> None:
        """Notes a wait, unless it is the mesh's own pause before a retry."""
        if not wait.about.startswith("retry of "):
            self._lines.setdefault((attempt.run.task, wait.place), line)

    def fault(self, seconds: float) -> None:
        """Notes that a long fault begins."""
        now = self._wall_ns()
        self._faults.append((now, now + round(seconds * SECOND_NS)))

    def look_at(self, tasks: Iterable[str]) -> None:
        """Reads the histories of these tasks, which have to be open."""
        for task in tasks if self._faults else ():
            if (found := kept(self._world, task)) is not None:
                for step in filter(_has_run_out, found[1].steps):
                    self._tell(found[1], step)

    def _tell(self, view: TaskView, step: StepView) -> None:
        begun, ended = step.begun_wall_ns, step.ended_wall_ns
        line = self._lines.pop((view.task, step.place), None)
        if line is not None and any(
            begun < end and start < ended < end + LATE_S * SECOND_NS for start, end in self._faults
        ):
            where = f"`{view.skill}`" + f" ({line})" * bool(line)
            text = f"A timer of {round((ended - begun) / SECOND_NS, 1):g} s in {where} ran out"
            if text not in self.told and len(self.told) < TOLD_MOST:
                self.told.append(text)


def _has_run_out(step: StepView) -> bool:
    is_over = (step.kind, step.state) == (SLEEP, DONE) or step.error_kind in OUT_OF_TIME
    return is_over and not step.is_withdrawn
