"""The client's methods that inspect and delete actors, for coroutines."""

from typing import Any

from mesh.client.calls.async_requests import AsyncRequests
from mesh.local.requests.actor_pages import ActorPage, page_wanted


class AsyncActorCalls(AsyncRequests):
    """The methods of `AsyncClient` that administer actors."""

    async def actors(
        self, type: str = "", *, limit: int = 100, after: str | None = None
    ) -> ActorPage:
        """Lists one page of the actors that have stored state or unfinished calls.

        Args:
            type: Only actors of this type.
            limit: The most actors on the page, up to 1,000.
            after: The `next` of the previous page.

        Returns:
            An `ActorPage`, which is a list of dicts as in ``mesh actors --json``, sorted by type
            and key. Its attribute `next` is the cursor of the next page, or None on the last page.
            Its attribute `unanswered` names the partitions whose actors are missing.
        """
        return ActorPage(await self.ask("actors.list", page_wanted(type, limit, after)))

    async def actor(self, type: str, key: str | int, *, after: str = "") -> dict[str, Any]:
        """Returns an actor with its queue and a preview of its memory, without sensitive values.

        The dict has the keys of ``mesh actors show --json``. Unless its ``next`` is None, pass that
        as `after` to see more names of the memory.

        Raises:
            Refused: ``UnknownActor`` or ``Unavailable``.
        """
        return dict(await self.ask("actors.show", {"actor": type, "key": key, "after": after}))

    async def delete_actor(self, type: str, key: str | int) -> dict[str, Any]:
        """Deletes an actor's memory from all replicas, and returns the actor as `actors` listed it.

        This cannot be undone. The actor's past turns are kept; see `erase`.

        Raises:
            Refused: ``ActorBusy`` if it has unfinished turns, ``UnknownActor``, ``Unavailable`` or
                ``OutcomeUnknown``.
        """
        return dict(await self._send("actors.delete", {"actor": type, "key": key}))
