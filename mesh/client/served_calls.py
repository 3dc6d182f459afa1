"""A task that a server submits for a remote caller.

Such a caller may leave and come back for the result, so the task is never cancelled. It also does
its own retries, so it is told about overload at once.
"""

from functools import partial
from typing import Self

from mesh.client.async_waiting import AsyncCarrier, wait_for_end
from mesh.client.core import BUSY, OUTCOME_UNKNOWN, UNAVAILABLE, ClientTask, advice_for
from mesh.client.outcome import Outcome, outcome_of
from mesh.local.errors import MeshError, Refused

ACCEPTANCE_S = 25.0
"""How long a peer may take to accept or refuse a task."""
OVERLOAD = (BUSY, "RateLimited")


class ServedCall:
    """Submits a task when its ``with`` block starts, and keeps nothing of it afterwards."""

    def __init__(self, carrier: AsyncCarrier, entry: ClientTask) -> None:
        self._carrier = carrier
        self._entry = entry

    def __enter__(self) -> Self:
        self._carrier.do(partial(self._carrier.core.submit, [self._entry]))
        return self

    def __exit__(self, *error: object) -> None:
        self._entry.is_unwanted = False
        self._carrier.note(partial(self._carrier.core.forget, [self._entry]))

    @property
    def id(self) -> str:
        """The task's id, once it has been accepted."""
        return self._entry.id

    async def accepted(self) -> None:
        """Waits until a peer has accepted the task.

        Raises:
            Refused: It was not accepted, unless the kind is ``OutcomeUnknown``.
        """
        entry = self._entry
        try:
            await wait_for_end(self._carrier, entry, ACCEPTANCE_S, _is_decided)
        except MeshError as error:
            if not entry.id:
                raise self._refusal(error) from None
        if entry.id:
            return
        if isinstance(entry.outcome, Refused):
            raise entry.outcome
        raise self._refusal(entry.order.busy)

    async def outcome(self, seconds: float) -> Outcome | None:
        """Returns how the accepted task ended, or None if it has not ended within `seconds`.

        Raises:
            Refused: ``OutcomeUnknown``, because the task cannot be followed any more.
        """
        entry = self._entry
        try:
            await wait_for_end(self._carrier, entry, seconds)
        except MeshError as error:
            raise self._refusal(error) from None
        if entry.outcome is None:
            return None
        outcome = outcome_of(entry.outcome)
        if isinstance(outcome.error, Refused) or (outcome.error and outcome.error.outcome_unknown):
            raise self._refusal(outcome.error)
        return outcome

    def _refusal(self, cause: MeshError | None) -> Refused:
        entry = self._entry
        if not isinstance(cause, Refused):
            cause = Refused(UNAVAILABLE, "no peer has answered in time")
        if (entry.id or entry.is_sent or entry.is_elsewhere) and not cause.outcome_unknown:
            return Refused(OUTCOME_UNKNOWN, f"{advice_for(entry)} ({cause})")
        return cause


def _is_decided(entry: ClientTask) -> bool:
    """Whether the task was accepted, or is certainly not accepted because of overload."""
    busy = entry.order.busy
    is_overload = busy is not None and busy.kind in OVERLOAD
    return bool(entry.id) or (is_overload and not (entry.is_sent or entry.is_elsewhere))
