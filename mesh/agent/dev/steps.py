"""Shows each failed try of a step, and counts a step's timeout only while nothing is paused."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from mesh.agent.dev.channel import Channel
from mesh.agent.jobs.step_observer import StepObserver
from mesh.agent.records.step_records import failed
from mesh.agent.workflow.event_loop import spawn
from mesh.local.workers.dev_channel import Reported

TICK_S = 0.05


class DevSteps(StepObserver):
    """The observer of a worker under `mesh dev`."""

    def __init__(self, channel: Channel, is_paused: Callable[[], bool]) -> None:
        self._channel = channel
        self._is_paused = is_paused

    def failed(self, error: Exception, tries: int) -> None:
        """Show the error, which a retry or the handler might otherwise hide."""
        noted = failed(error)
        first, _, details = noted.error_message.partition("\n")
        summary = f"try {tries} of a step failed: {noted.error_kind}: {first}"
        self._channel.send(Reported(self._channel.task(), summary, details))

    @contextmanager
    def move_on_after(self, seconds: float) -> Iterator[None]:
        """Count ticks instead of reading a clock, because a debugger may stop the whole loop."""
        import anyio

        async def count_down() -> None:
            left_s = seconds
            while left_s > 0:
                await anyio.sleep(min(TICK_S, left_s))
                left_s -= 0 if self._is_paused() else TICK_S
            scope.cancel()

        with anyio.CancelScope() as scope:
            stop = spawn(count_down)
            try:
                yield
            finally:
                stop()
