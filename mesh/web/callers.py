"""The holders of the mesh's access tokens who use the page.

A caller's views read and act through a client with its token, so the peer decides what they may
do. The page itself decides only where it uses the mesh folder directly: reading there needs
`sees_everything`, and no token may drain or pause a peer.
"""

import hmac
import secrets
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from mesh.client import AsyncClient, Client
from mesh.client.client import PlainClient
from mesh.client.pool import ClientPool
from mesh.local.errors import Unauthorized
from mesh.local.grants import Grant

SESSIONS_LIMIT = 10_000
"""The most tokens that browsers can be signed in with. The least recently used is evicted first."""
TABS_LIMIT = 64
"""The most tabs that the server keeps for one token."""
GROUPS = {
    "Swarm": {
        "Map": "/map", "Agents": "/agents", "Reactions": "/reactions", "Topics": "/topics",
        "Blackboard": "/blackboard", "Decisions": "/decisions",
    },
    "Work": {
        "Runs": "/runs", "Questions": "/questions", "Skills": "/skills", "Actors": "/actors",
        "Schedules": "/schedules", "Queues": "/queues", "Crew": "/crew",
    },
    "System": {"Activity": "/activity", "Mesh": "/mesh"},
}  # fmt: skip
"""The groups of the navigation bar, each with the path of its sections by their name."""
SECTIONS = {name: path for group in GROUPS.values() for name, path in group.items()}
OWN_SECTIONS = ("Runs", "Skills", "Questions", "Actors")
"""The sections in which the peer selects what belongs to a caller."""


def sees_everything(grant: Grant | None) -> bool:
    """Returns whether a viewer may see the state of the whole mesh, and the peers' event files."""
    return grant is None or grant.all_runs


def sees_steps(grant: Grant | None) -> bool:
    """Returns whether a viewer may see the steps and the children of the runs that it sees."""
    return grant is None or grant.all_runs or grant.steps


def sections_for(grant: Grant | None) -> dict[str, str]:
    """Returns the paths of the sections that a viewer may open, by name."""
    return SECTIONS if sees_everything(grant) else {name: SECTIONS[name] for name in OWN_SECTIONS}


def groups_for(grant: Grant | None) -> dict[str, dict[str, str]]:
    """Returns the sections that a viewer may open, by group. Empty groups are left out."""
    allowed = sections_for(grant)
    groups = {
        title: {name: path for name, path in group.items() if name in allowed}
        for title, group in GROUPS.items()
    }
    return {title: group for title, group in groups.items() if group}


class Caller:
    """Somebody whose token a peer has accepted."""

    def __init__(self, pool: ClientPool, token: str, grant: Grant) -> None:
        self._pool = pool
        self._token = token
        self.grant = grant

    def client(self) -> AbstractAsyncContextManager[AsyncClient]:
        """Lends the client that all tabs with this token share."""
        return self._pool.client(self._token)

    def typed_client(self, folder: Path) -> AsyncClient:
        """Returns a new client with this token, which receives values with their types."""
        return AsyncClient(folder, token=self._token)

    def connect(self, folder: Path) -> Client:
        """Returns a new blocking client with this token."""
        return PlainClient(folder, token=self._token)


class Callers:
    """Checks tokens, and remembers which token each browser's cookie stands for.

    The cookie is not the token, because a browser sends it to every port of the host, and the token
    would also work at a gateway.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._pool = ClientPool(folder)
        self._key = secrets.token_bytes()
        self._sessions: dict[str, str] = {}

    async def check(self, token: str) -> Caller:
        """Returns the holder of a token.

        Raises:
            MeshError: `Unauthorized`, or any other if no peer can check the token now.
        """
        async with self._pool.client(token) as client:
            assert client.grant is not None, "a client with a token insists on a grant"
            return Caller(self._pool, token, client.grant)

    def sign_in(self, token: str) -> str:
        """Returns the session cookie for a checked token. Each token has only one session."""
        cookie = hmac.digest(self._key, token.encode(), "sha256").hex()
        self._sessions[cookie] = self._sessions.pop(cookie, token)
        if len(self._sessions) > SESSIONS_LIMIT:
            del self._sessions[next(iter(self._sessions))]
        return cookie

    async def resume(self, cookie: str) -> Caller:
        """Returns who has signed in with this cookie, or raises as `check` does."""
        if cookie not in self._sessions:
            raise Unauthorized("your session has ended")
        token = self._sessions[cookie] = self._sessions.pop(cookie)
        return await self.check(token)

    async def aclose(self) -> None:
        """Closes the callers' clients."""
        await self._pool.aclose()
