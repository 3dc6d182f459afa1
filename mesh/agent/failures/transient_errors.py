"""Which refusals of a workflow's requests pass by themselves, and when a retry is safe.

A machine that never fails has a quorum and reaches every peer, so a workflow is not shown such a
refusal: the request is repeated until it is answered, or until a time limit of the caller is over.
A request that may have had its effect is repeated only if doing it twice changes nothing.
"""

import math
from typing import NamedTuple

from mesh.local.errors import UNREACHABLE, Refused
from mesh.local.options import Backoff
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.requests.update_requests import UpdateAsked

NOT_SETTLED = ("NoQuorum", "NoElectorate")
"""The electors were not reached, and nothing has changed."""
MAYBE_SETTLED = ("OutcomeUnknown", "Unknown")
NOT_FOUND = ("UnknownTask", "UnknownSkill")
"""These pass after a failover or a restart, but never for a wrong name."""
NOT_FOUND_TRIES = 6
NO_HOST = "NoHost"
"""The mesh knows the skill of a ballot, but no live peer hosts it just now."""
PAUSES = Backoff(first=0.5, most=8)
TIMEOUT = "TimeoutError"
"""The kind under which a `TimeoutError` counts, and is recorded."""


class Retry(NamedTuple):
    """After which kinds of errors a request is repeated, and for how many seconds at most."""

    kinds: tuple[str, ...] = ()
    seconds: float = math.inf

    def is_worth(self, error: Refused | TimeoutError) -> bool:
        """Return whether the request is to be repeated after this error."""
        return (error.kind if isinstance(error, Refused) else TIMEOUT) in self.kinds


NEVER = Retry()
OF_MESSAGES = Retry((UNREACHABLE, "UnknownTask"))
"""A message has a key, so it is delivered once however often it is sent."""
OF_BLOBS = Retry((TIMEOUT,))
"""A blob does not come while the peer that has it is away."""


def of_request(asked: BoardAsked) -> Retry:
    """Return the retry policy for a request to the blackboard."""
    if isinstance(asked, UpdateAsked):
        return Retry(NOT_SETTLED)
    if asked.verb != "strong":
        return NEVER
    return Retry(NOT_SETTLED + MAYBE_SETTLED if asked.may_repeat else NOT_SETTLED)


def of_ballot(deadline: float | None, *, escalates: bool) -> Retry:
    """Return a ballot's retry policy. With `escalates`, people decide if the electors cannot."""
    no_end = () if escalates else ("NoQuorum", "NoDecision")
    return Retry(("NoElectorate", "UnknownSkill", NO_HOST, *no_end), deadline or math.inf)
