"""Restricts a token to the queues that name its principal, and to that principal's tickets."""

from typing import Any

from mesh.local.ipc.codec import encode_value
from mesh.runtime.access import blobs
from mesh.runtime.access.requests import Request, forbidden


def _require_taker(request: Request, may_see_all: bool = False) -> None:
    """Refuse a queue that does not name the token's principal, as if it did not exist."""
    name, grant = request.argument("queue", str), request.grant
    known = request.access.core.tasks.queue(name)
    is_named = known is not None and known.queue is not None and grant.is_among(known.queue.takers)
    if not (is_named or (may_see_all and grant.all_runs)):
        advice = f"check the name, or have {grant.principal!r} added to that queue's takers"
        raise forbidden(f"take work from {name[:64]!r}", advice)


async def queues(request: Request) -> Any:
    """List the queues from which the token may take. Only an operator sees who else may."""
    rows, grant = await request.pass_on(), request.grant
    if grant.all_runs:
        return rows
    return [row | {"takers": [grant.principal]} for row in rows if grant.is_among(row["takers"])]


async def look(request: Request) -> Any:
    """List a queue's tasks or wait for one, if the token is a taker there or sees all runs."""
    _require_taker(request, may_see_all=True)
    return await request.pass_on()


async def take(request: Request) -> Any:
    """Take a task, and let the token read the blobs in its input."""
    _require_taker(request)
    work = await request.pass_on(principal=request.grant.principal)
    del request.arguments["key"]  # The log must not have it, because the ticket is made from it.
    request.has_changed_nothing = work is None
    if work is not None:
        await blobs.hand_over(request.caller, encode_value(work["input"]))
    return work


async def report(request: Request) -> Any:
    """Pass on a taker's report that renews or ends its lease, adding the token's principal.

    The task's leader checks that the ticket is this principal's.
    """
    return await request.pass_on(principal=request.grant.principal)


async def finish(request: Request) -> Any:
    """Report a taken task's result, on behalf of the token's principal.

    A vote that relies on it counts the token as restricted, unless it is a trusted worker's.
    """
    grant = request.grant
    is_restricted = bool(grant.restricted or not grant.workers)
    return await request.pass_on(principal=grant.principal, is_restricted=is_restricted)
