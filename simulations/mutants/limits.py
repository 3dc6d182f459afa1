"""The guards of concurrency and rate limits."""

from unittest.mock import patch

from protocols.limits import rates
from protocols.limits.permits import Permits
from simulations.mutants.patches import Mutant, nothing

LIMIT_MUTANTS = (
    Mutant(
        "a leader leaves its own permits out of the register",
        lambda: patch.object(Permits, "count", lambda *_: 0),
        ("limits",),
    ),
    Mutant(
        "a leader does not correct its count of permits when it is asked to",
        lambda: patch.object(Permits, "called", nothing),
        ("limits-blackouts",),
    ),
    Mutant(
        "each task has a rate limit of its own",
        lambda: patch.object(rates, "scope_of", lambda task: task.id),
        ("limits",),
    ),
)
