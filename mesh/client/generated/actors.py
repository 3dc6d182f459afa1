# Made of mesh/client/calls/async_actors.py by `make unasync`: change that one.
"""The client's methods that inspect and delete actors, for synchronous code."""

from typing import Any

from mesh.client.generated.requests import Requests
from mesh.local.requests.actor_pages import ActorPage, page_wanted


class ActorCalls(Requests):
    """The methods of `Client` that administer actors."""

    def actors(self, type: str = "", *, limit: int = 100, after: str | None = None) -> ActorPage:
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
        return ActorPage(self.ask("actors.list", page_wanted(type, limit, after)))

    def actor(self, type: str, key: str | int, *, after: str = "") -> dict[str, Any]:
        """Returns an actor with its queue and a preview of its memory, without sensitive values.

        The dict has the keys of ``mesh actors show --json``. Unless its ``next`` is None, pass that
        as `after` to see more names of the memory.

        Raises:
            Refused: ``UnknownActor`` or ``Unavailable``.
        """
        return dict(self.ask("actors.show", {"actor": type, "key": key, "after": after}))

    def delete_actor(self, type: str, key: str | int) -> dict[str, Any]:
        """Deletes an actor's memory from all replicas, and returns the actor as `actors` listed it.

        This cannot be undone. The actor's past turns are kept; see `erase`.

        Raises:
            Refused: ``ActorBusy`` if it has unfinished turns, ``UnknownActor``, ``Unavailable`` or
                ``OutcomeUnknown``.
        """
        return dict(self._send("actors.delete", {"actor": type, "key": key}))
