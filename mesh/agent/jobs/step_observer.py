"""Lets `mesh dev` see the failed tries of steps, and keep breakpoints out of their timeouts."""

from contextlib import AbstractContextManager


class StepObserver:
    """What every other worker does."""

    def failed(self, error: Exception, tries: int) -> None:
        """Note that a try of a step has raised."""

    def move_on_after(self, seconds: float) -> AbstractContextManager[object]:
        """Return a scope that is cancelled when a step's time is up."""
        import anyio

        return anyio.move_on_after(seconds)


current = StepObserver()
