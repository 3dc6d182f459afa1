"""Locks for callers that keep only a name and a fencing number between their requests.

The gateway and the MCP server use these functions. A lock is a lease of the strong board.
"""

from typing import Annotated, Any

import anyio
from msgspec import Meta, Struct

from mesh.client.async_client import AsyncClient
from mesh.local.errors import Refused
from mesh.local.grants import LEASE_LIMIT_S
from mesh.local.requests.strong_requests import Grant, Holding

POLL_S = 0.5

Name = Annotated[str, Meta(min_length=1, max_length=256, description="Such as repo/main.")]
Fence = Annotated[int, Meta(ge=1, le=2**62, description="The number that acquiring has returned.")]
Ttl = Annotated[float, Meta(gt=0, le=LEASE_LIMIT_S, description="Seconds until it expires.")]


class HeldLock(Struct):
    """A lock that the caller holds.

    Pass `fence` to what the lock protects, which should refuse a lower number than it has seen.
    The holder may rely on the lock for `expires_in` seconds from when it sent its request.
    """

    name: str
    fence: int
    expires_in: float


async def acquire(
    client: AsyncClient, name: str, ttl_s: float, holder: str, wait_s: float
) -> HeldLock:
    """Acquires a lock, and waits up to `wait_s` seconds for its holder to release it.

    Raises:
        Refused: ``LockHeld``, or as `AsyncStrongBoard.lease`.
    """
    strong, until = client.board.strong, anyio.current_time() + wait_s
    while (grant := await strong.lease(name, ttl=ttl_s, holder=holder)) is None:
        # Looking does not count towards a token's rate, but acquiring does.
        while (held := await strong.held(name)) is not None:
            if anyio.current_time() + POLL_S > until:
                raise _held(held)
            await anyio.sleep(POLL_S)
    return _described(grant)


async def renew(client: AsyncClient, name: str, fence: int, ttl_s: float) -> HeldLock:
    """Makes a lock last for `ttl_s` seconds from now.

    Raises:
        Refused: ``LockLost``, or as `AsyncStrongBoard.renew`.
    """
    grant = await client.board.strong.renew(Grant(name=name, token=fence, ends=0), ttl=ttl_s)
    if grant is None:
        raise Refused(
            "LockLost",
            f"the lock {name!r} is not held under the fence {fence}, so somebody else may have it: "
            "stop the work that it protects, and acquire it again",
        )
    return _described(grant)


async def release(client: AsyncClient, name: str, fence: int) -> dict[str, Any]:
    """Releases a lock. ``released`` is false if it had been released or had expired before."""
    released = await client.board.strong.release(Grant(name=name, token=fence, ends=0))
    return {"name": name, "released": released}


async def holder_of(client: AsyncClient, name: str) -> dict[str, Any]:
    """Returns who holds a lock, under which fencing number, and for how much longer."""
    if (held := await client.board.strong.held(name)) is None:
        return {"name": name, "holder": None, "fence": None, "expires_in": None}
    return {"name": name, "holder": held.holder, "fence": held.token, "expires_in": held.left}


def _described(grant: Grant) -> HeldLock:
    return HeldLock(grant.name, grant.token, round(grant.left, 3))


def _held(held: Holding) -> Refused:
    return Refused(
        "LockHeld",
        f"{held.holder!r} holds the lock {held.name!r} for up to {held.left:.0f} s more: try "
        "again, or do other work first",
    )
