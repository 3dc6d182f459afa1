"""Workflows for which the specialists of `quotes.py` compete, and at which most of them fail."""

import msgspec

READING, UNDOING, BOUND = SKILLS = ("look-up", "arrange", "commit-to")
"""A workflow without effects, one with ``fallback=True``, and one with effects but without it."""
COSTS = {"braggart": 1.0, "first": 20.0, "second": 40.0, "third": 60.0, "generalist": 80.0}
RETRIES = 5
RELIABLE = "generalist"
"""The agent that never fails."""


class Booked(msgspec.Struct, frozen=True):
    """A step's function has had its effect under an idempotency key, or has undone it."""

    task: str
    attempt: int
    agent: str
    key: str
    is_undone: bool = False


class BookingSeen(msgspec.Struct, frozen=True):
    """A handler has been told that such a step has ended, so the step is on record."""

    task: str
    agent: str
    key: str
