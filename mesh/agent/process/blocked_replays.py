"""Gives up a workflow whose handler blocks the event loop while its undo steps are looked for.

Undo steps are registered by the handler's own code, the last one usually after the last recorded
step. So the replay that finds them cannot stop at that step, and blocks wherever the first run did.
Only the worker can tell this from an undo step that takes long, for which there is no limit.
"""

import traceback
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from mesh.agent.process.loop import LoopHost
from mesh.agent.workflow.step_runner import StepRunner
from mesh.local.messages import Stuck
from mesh.local.workers.handler_slot import JOB

CHECKS_LIMIT = 60
"""A replay is given up when so many checks in a row have found it blocking the event loop."""


class UndoReplay(NamedTuple):
    """An attempt that is replaying its handler."""

    step_runner: StepRunner
    handler: Callable[..., Any]


class BlockedReplays:
    """Watches the event loop from another thread.

    It counts checks instead of reading a clock, so a process that was frozen is not at fault.
    """

    def __init__(self, loop: LoopHost, interval_s: float) -> None:
        """Takes the loop, and how many seconds pass between two checks."""
        self._loop = loop
        self._interval_s = interval_s
        self._suspect: UndoReplay | None = None
        self._unanswered = 0

    def check(self, replays: Sequence[UndoReplay]) -> Stuck | None:
        """Return what to tell the peer, if one of these replays has blocked the loop too long."""
        suspect = next(filter(self._has_loop, replays), None)
        if suspect != self._suspect:
            # Several replays can run in one turn of the loop, and their times must not add up.
            self._suspect = suspect
            self._reset()
        if suspect is None:
            return None
        if self._unanswered < CHECKS_LIMIT:
            self._unanswered += 1
            self._loop.post(self._reset)
            return None
        step_runner, handler = suspect
        step_runner.halt()  # If it wakes just now, it must not be killed in an undo step.
        return Stuck(
            job=step_runner.job.job,
            message=(
                f"the event loop was blocked for {CHECKS_LIMIT * self._interval_s:g} s"
                f"{_where(self._loop.stack(), handler)} while the handler was replayed to find "
                "them. Take the code that blocks out of the handler, deploy that, and run "
                f"`mesh redrive {step_runner.job.task}`"
            ),
        )

    def _has_loop(self, replay: UndoReplay) -> bool:
        if replay.step_runner.scheduler.current is not None:
            return True
        # The scheduler does not see the tasks that a handler has started by itself.
        return self._loop.running_context().get(JOB) == replay.step_runner.job.job

    def _reset(self) -> None:
        self._unanswered = 0


def _where(stack: traceback.StackSummary, handler: Callable[..., Any]) -> str:
    """Name the innermost line of the handler's own file, or else the innermost line of all."""
    file = getattr(getattr(handler, "__code__", None), "co_filename", "")
    frames = [frame for frame in stack if frame.filename == file] or stack
    return "".join(f" at {each.filename}:{each.lineno} in {each.name}" for each in frames[-1:])
