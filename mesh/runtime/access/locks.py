"""Which leases a token may read, acquire, renew and release.

The peer starts the holder's name with ``token:PRINCIPAL/``, and a principal cannot contain a slash.
So every peer can tell from a lease alone whose it is, and the strong board can count a principal's
leases.

A fencing number is no secret. Before a renewal or a release, the peer therefore reads who holds the
lease under that number. A number is never given twice, so the holder cannot change in between.
"""

from typing import Any

from mesh.local.grants import ALL_LEASES_LIMIT, LEASE_LIMIT_S, LEASES_LIMIT
from mesh.runtime.access.requests import Request, forbidden
from mesh.runtime.local_server.data.strong import actions_in, is_lease_read
from protocols.errors import Refused
from protocols.voting.ledger import KEY_LIMIT, Acquire, Release, Renew

HOLDER_MARK = "token:"


def only_reads(arguments: Any) -> bool:
    """Return whether a ``strong`` request only asks who holds leases."""
    try:
        return all(map(is_lease_read, actions_in(arguments)))
    except Refused:
        return False


async def lease(request: Request) -> Any:
    """Acquire, renew, release or read one lease, if it is under the token's lock prefixes.

    Only the principal that holds a lease may renew or release it.
    """
    action = _permitted(request)
    owner = f"{HOLDER_MARK}{request.grant.principal}/"
    request.about = {"name": action.name}
    if isinstance(action, Acquire):
        return await _acquire(request, action, owner)
    # No lease has the number 0, so this releases nothing and returns the holder.
    answers = await request.pass_on(actions=[{"do": "release", "name": action.name, "token": 0}])
    held = answers[0].get("lease")
    if held is None or held["token"] != action.token:
        request.has_changed_nothing = True
        return answers
    if not held["holder"].startswith(owner):
        what = f"{action.verb} the lock {action.name!r}, which somebody else holds"
        raise forbidden(what, "wait until it is released or expires")
    return await request.pass_on()


def _permitted(request: Request) -> Acquire | Renew | Release:
    if not (prefixes := request.grant.locks):
        raise forbidden("use the strong board", "for locks, use a token that has --locks PREFIX")
    match actions_in(request.arguments):
        case [Acquire() | Renew() | Release() as action]:
            pass
        case _:
            raise forbidden("use the strong board's keys", "name one lock in each request")
    if not action.name.startswith(prefixes):
        advice = f"it may use the locks under {', '.join(prefixes)}, as --locks has granted"
        raise forbidden(f"use the lock {action.name[:80]!r}", advice)
    if not isinstance(action, Release) and action.ttl_ms > LEASE_LIMIT_S * 1000:
        what = f"hold a lock for more than {LEASE_LIMIT_S} s at a time"
        raise forbidden(what, "ask for less, and renew the lock")
    return action


async def _acquire(request: Request, action: Acquire, owner: str) -> Any:
    holder = owner + action.holder
    if len(holder) > KEY_LIMIT:
        text = f"this token's label for a holder can have {KEY_LIMIT - len(owner)} characters"
        raise Refused("InvalidInput", text)
    request.caller.use.charge(1)
    answers = await request.pass_on(
        actions=[{"do": "acquire", "name": action.name, "holder": holder, "ttl_ms": action.ttl_ms}],
        quotas=[(owner, LEASES_LIMIT), (HOLDER_MARK, ALL_LEASES_LIMIT)],
    )
    if answers[0]["reason"] == "quota":
        raise Refused(
            "Full",
            f"a principal can hold {LEASES_LIMIT} locks with tokens, and all principals together "
            f"{ALL_LEASES_LIMIT}: release one, or wait until one expires",
        )
    request.has_changed_nothing = not answers[0]["done"]
    return answers
