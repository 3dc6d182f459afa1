"""The skills that have a limit for each customer, and what their handlers tell the checker."""

import msgspec

CRUNCH, SETTLE, FETCH = "crunch", "settle", "fetch"
"""A plain skill and a workflow with `CONCURRENCY`, and a plain skill with `RATE`."""
CUSTOMERS = tuple("abcdefghijkl")
CONCURRENCY = 2
RATE, WINDOW_S = 2, 4
AUDIT_MS = 15_000
"""How long the last tasks run. Within this time, each customer has to get all of its permits."""


class LimitedWork(msgspec.Struct, frozen=True):
    """A handler is at work, for the first time in its attempt if `is_start`."""

    skill: str
    customer: str
    task: str
    attempt: int
    is_start: bool
    is_audit: bool
    sent_ns: int = 0
    """When its client first submitted it, if it is under a rate limit."""
