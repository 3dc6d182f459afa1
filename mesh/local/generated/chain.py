# Made of mesh/local/api/async_chain.py by `make unasync`: change that one.
"""The handle of a chain, for synchronous code. It is independent of the transport."""

from collections.abc import Callable, Iterator
from typing import Any

from mesh.local.parsing.durations import Duration, seconds_left
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.requests.chains import (
    CANCEL_S,
    ChainReport,
    cancel_asked,
    checked_id,
    erase_asked,
    wait_asked,
    wait_ms_of,
)


class Chain:
    """Everything that follows from some entries of the blackboard, for synchronous code.

    `Board.post` returns one, and `Client.chain` finds it again by its id, at any peer. In a
    workflow, each call is recorded, so a replay gets the same report.

    Every method can raise `Refused` with the kind ``UnknownChain``, if the chain does not exist,
    has expired, or belongs to the principal of another token.
    """

    def __init__(self, ask: Callable[[BoardAsked], Any], id: str) -> None:
        """Internal. `ask` sends a request to the peer and returns the reply."""
        self._ask = ask
        self._id = checked_id(id)

    def __repr__(self) -> str:
        return f"<chain {self._id}>"

    @property
    def id(self) -> str:
        """The chain's id."""
        return self._id

    def wait(self, timeout: Duration | None = None) -> ChainReport:
        """Waits until the chain is at rest, and returns its report.

        Afterwards, your reads of the blackboard show all that the chain has written. A workflow is
        suspended while it waits, and any other handler frees its slot.

        Args:
            timeout: The longest wait. Then the report's state is ``running``, and the
                chain goes on. None waits indefinitely.
        """
        report: ChainReport = self._ask(wait_asked(self._id, wait_ms_of(timeout)))
        return report

    def status(self) -> ChainReport:
        """Returns the chain's report as it is now."""
        return self.wait(0)

    def watch(self, interval: Duration = 1.0) -> Iterator[ChainReport]:
        """Yields the chain's report now, and whenever it has changed, until the chain is at rest.

        Args:
            interval: The time between two polls. In a workflow, each poll adds to the history.
        """
        if not seconds_left("interval", interval):
            raise ValueError(f"interval must be above zero, not {interval!r}")
        report = self.status()
        yield report
        while not report.is_at_rest:
            before, report = report, self.wait(interval)
            if report != before:
                yield report

    def cancel(self, timeout: Duration | None = CANCEL_S) -> ChainReport:
        """Stops the chain, and returns its report. The entries that it has written stay.

        Its open tasks are cancelled and run their undo steps. Once the report's state is
        ``cancelled``, they have all ended, and nothing more will start.

        Args:
            timeout: How long to wait for that. If the state is still ``running`` then, call
                this again until it is not.
        """
        report: ChainReport = self._ask(cancel_asked(self._id, wait_ms_of(timeout)))
        return report

    def erase(self, *, with_caused: bool | None = None, dry_run: bool = False) -> dict[str, Any]:
        """Erases all runs of a chain that is at rest, as `Client.erase` does for one run.

        The entries that it has written stay. To remove them too, delete the keys in the report's
        `written`. This cannot be undone.

        Args:
            with_caused: Whether to erase or to keep the runs that it has caused outside itself.
                If there are any, an erasure without this is refused as ``Undecided``.
            dry_run: Whether to say what would be erased, without erasing anything.
        """
        told: dict[str, Any] = self._ask(erase_asked(self._id, with_caused, dry_run))
        return told
