"""The task that a taker gets from a queue, and the checks of a queue's declaration."""

from collections.abc import Iterable
from typing import Any

import msgspec

from mesh.definitions.limits import LEASE_LEAST_MS, LEASE_MOST_MS, TAKERS_LIMIT
from mesh.local.options import milliseconds, typed
from mesh.local.parsing.durations import Duration, checked_seconds, not_a_flag

USUAL_LEASE = "30m"
WAIT_LIMIT_S = 20.0
"""The longest that one request waits for work. A client that is to wait longer asks again."""


class Work(msgspec.Struct, frozen=True, kw_only=True):
    """A task that was taken from a queue.

    Attributes:
        ticket: What the taker passes to `Client.finish`, `Client.renew`, `Client.fail` and
            `Client.give_back`. It works at any peer, but only for the same principal.
        task: The task's id.
        queue: The name of its queue.
        input: The inputs that its caller gave.
        fencing_token: A number that grows with each take of this task, also across a restore.
        taker: The taker's name, after its token's principal and a slash if it has a token.
        lease_ends: When the task goes back into its queue unless the lease is renewed, in seconds
            since 1970.
        retries_left: How often the task is still retried if this attempt fails or lapses.
        priority: The task's priority.
        requires: The labels that a taker needs for it.
        tags: The task's tags.
        after: The ids of its predecessors, which are all done.
        last_error: How the last failed attempt has ended, or None if none has failed.
    """

    ticket: str
    task: str
    queue: str
    input: dict[str, Any]
    fencing_token: int
    taker: str
    lease_ends: float
    retries_left: int = 0
    priority: int = 0
    requires: list[str] = []
    tags: dict[str, str] = {}
    after: list[str] = []
    last_error: str | None = None


def lease_ms_of(lease: Duration) -> int:
    """Returns the length of a lease as it is sent to peers.

    Raises:
        TypeError, ValueError: It is not a duration from a second to a week.
    """
    lease_ms = milliseconds(checked_seconds("lease", not_a_flag("lease", lease)))
    if not LEASE_LEAST_MS <= lease_ms <= LEASE_MOST_MS:
        raise ValueError(f"lease={lease!r}: expected a duration from 1s to 7d")
    return lease_ms


def queue_terms(takers: str | Iterable[str], lease: Duration) -> dict[str, Any]:
    """Returns a queue's takers and the length of its leases, as stored in its input schema.

    Raises:
        TypeError, ValueError: A taker or the lease is not valid.
    """
    names = sorted(
        {typed("takers", it, str) for it in ([takers] if isinstance(takers, str) else takers)}
    )
    for name in names:
        if not (0 < len(name) <= 128 and name.isprintable()) or "*" in name[:-1] or "/" in name:
            raise ValueError(f"takers={name!r}: expected a principal, or a prefix followed by *")
    if len(names) > TAKERS_LIMIT:
        raise ValueError(f"a queue can name at most {TAKERS_LIMIT} takers: use a prefix and *")
    return {"takers": names, "lease_ms": lease_ms_of(lease)}
