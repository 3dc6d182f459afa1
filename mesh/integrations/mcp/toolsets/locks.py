"""The tools for locks.

A fence is no secret. The peer lets a token renew and release only its own locks. Without a token,
the server does the same for the locks that it has acquired, which it knows by their holder's name.
"""

import secrets
from typing import Annotated

import msgspec
from msgspec import Meta

from mesh.client import locking
from mesh.integrations.mcp.toolsets.tool import Desk, Row, Tool, Toolset, Wait
from mesh.local.errors import Refused
from mesh.local.grants import Grant

TTL_S = 900
"""A model forgets to renew, so its locks last longer than a program's."""
_OWNER = f"mcp:{secrets.token_hex(4)}/"


class _Lock(Tool):
    name: locking.Name

    @classmethod
    def is_granted(cls, grant: Grant) -> bool:
        return bool(grant.locks)

    async def require_own(self, desk: Desk, fence: int) -> None:
        """Refuse a fence under which somebody else holds the lock."""
        if desk.client.grant is None:
            held = await desk.client.board.strong.held(self.name)
            if held and held.token == fence and not held.holder.startswith(_OWNER):
                text = f"{held.holder!r} holds the lock {self.name!r}, and not through this server"
                raise Refused("Forbidden", f"{text}: wait until it is released or expires")


class _Acquire(_Lock):
    """Acquires a lock that only one agent can hold, and returns the fence that releases it."""

    NAME = "lock_acquire"
    holder: Annotated[str, Meta(min_length=1, max_length=100, description="Your own name.")]
    ttl: locking.Ttl = TTL_S
    wait: Wait = 20

    @property
    def in_doubt(self) -> str:
        return "Call lock_holder: if the holder ends with your name, you have the lock."

    async def run(self, desk: Desk) -> Row:
        wait_s = desk.waiting(self.wait)
        holder = self.holder if desk.client.grant else _OWNER + self.holder
        lock = await locking.acquire(desk.client, self.name, self.ttl, holder, wait_s)
        return msgspec.structs.asdict(lock)


class _Renew(_Lock):
    """Makes a lock that you hold last for ttl seconds from now."""

    NAME = "lock_renew"
    fence: locking.Fence
    ttl: locking.Ttl = TTL_S

    async def run(self, desk: Desk) -> Row:
        await self.require_own(desk, self.fence)
        lock = await locking.renew(desk.client, self.name, self.fence, self.ttl)
        return msgspec.structs.asdict(lock)


class _Release(_Lock):
    """Releases a lock that you hold. If released is false, it had ended before."""

    NAME = "lock_release"
    fence: locking.Fence

    async def run(self, desk: Desk) -> Row:
        await self.require_own(desk, self.fence)
        return await locking.release(desk.client, self.name, self.fence)


class _Holder(_Lock):
    """Tells who holds a lock, and for how many more seconds."""

    NAME = "lock_holder"
    ONLY_READS = True

    async def run(self, desk: Desk) -> Row:
        return await locking.holder_of(desk.client, self.name)


TOOLSET = Toolset(
    "Call lock_acquire before you change something that other agents may change too, and "
    "lock_release as soon as you are done. A lock expires after its ttl, so call lock_renew during "
    "long work. Never release a lock that another agent holds.",
    (_Acquire, _Renew, _Release, _Holder),
    for_readers="Call lock_holder to see who holds a lock.",
)
