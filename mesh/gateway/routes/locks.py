"""Acquires, renews and releases locks, which are leases of the strong board."""

from typing import Annotated

from msgspec import Meta, Struct
from starlette.responses import Response

from mesh.client import locking
from mesh.client.locking import Fence, Name, Ttl
from mesh.gateway.auth import Caller
from mesh.gateway.operations import Fields, Operation
from mesh.gateway.problems import json_response
from mesh.local.requests.strong_requests import TTL_S

WAIT_LIMIT_S = 20


class WantedLock(Fields):
    """A lock, a label that tells others who holds it, and the seconds to wait for it."""

    name: Name
    ttl: Ttl = TTL_S
    holder: Annotated[str, Meta(min_length=1, max_length=100)] = "http"
    wait: Annotated[float, Meta(ge=0, le=WAIT_LIMIT_S)] = 0


class OwnLock(Fields):
    """A lock that the token's principal holds."""

    name: Name
    fence: Fence


class LockRenewal(OwnLock):
    """A lock that the token's principal holds, and its new lifetime."""

    ttl: Ttl = TTL_S


class ReleasedLock(Struct):
    """`released` is false if the lock had been released or had expired before."""

    name: str
    released: bool


class LockHolder(Struct):
    """Who holds a lock. The other keys than `name` are null if nobody does."""

    name: str
    holder: str | None
    fence: int | None
    expires_in: float | None


async def acquire_lock(caller: Caller, body: WantedLock) -> Response:
    """Acquires a lock under one of the token's `--locks` prefixes, or answers 409 `LockHeld`.

    If the answer is lost, read the lock: its `holder` ends with your label if you have it.
    """
    lock = await locking.acquire(caller.client, body.name, body.ttl, body.holder, body.wait)
    return json_response(lock)


async def renew_lock(caller: Caller, body: LockRenewal) -> Response:
    """Extends a lock of the token's principal, or answers 409 `LockLost` if it has ended."""
    return json_response(await locking.renew(caller.client, body.name, body.fence, body.ttl))


async def release_lock(caller: Caller, body: OwnLock) -> Response:
    """Releases a lock of the token's principal. Repeating this is safe."""
    return json_response(await locking.release(caller.client, body.name, body.fence))


async def get_lock(caller: Caller, lock: str) -> Response:
    """Returns who holds a lock, and for how much longer."""
    return json_response(await locking.holder_of(caller.client, lock))


_HELD = {200: locking.HeldLock}
OPERATIONS = (
    Operation("POST", "/v1/locks/acquire", acquire_lock, _HELD, body=WantedLock),
    Operation("POST", "/v1/locks/renew", renew_lock, _HELD, body=LockRenewal),
    Operation("POST", "/v1/locks/release", release_lock, {200: ReleasedLock}, body=OwnLock),
    Operation("GET", "/v1/locks/held/{lock:path}", get_lock, {200: LockHolder}),
)
