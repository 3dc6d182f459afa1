"""The verbs that list and remove reactions."""

from collections.abc import Callable, Collection
from typing import Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.refusals import unavailable
from mesh.topic_format import Name
from protocols.errors import Refused
from protocols.tasks.bounds import REACTIONS_FORMAT
from protocols.tasks.reactions.requests import ListReactions, RemoveReaction, ShareList, ShareView


class _Remove(msgspec.Struct, forbid_unknown_fields=True):
    reaction: Name


class ReactionService:
    """Asks the leaders of all partitions, each of which has a share of every reaction."""

    def __init__(self, core: PeerCore, leaders: LeaderClient) -> None:
        """Take the core, which is only read, and the way to the leaders."""
        self._core = core
        self._leaders = leaders

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the verbs of this service."""
        return {"reactions": self.reactions, "reactions.remove": self.remove}

    async def reactions(self, arguments: Any) -> dict[str, Any]:
        """Return a row for each reaction."""
        shares, missing = await self._shares()
        rows = [_row(shares[name].values()) for name in sorted(shares)]
        return {"reactions": rows, "unavailable": missing}

    async def remove(self, arguments: Any) -> dict[str, Any]:
        """Remove a reaction, and return it as it was."""
        name = checked(arguments, _Remove).reaction
        shares, missing = await self._shares()
        if missing:
            raise unavailable(f"partition {missing[0]}", "its leader has not answered")
        if name not in shares:
            text = f"there is no reaction {name!r}; `mesh reactions` lists them"
            raise Refused("UnknownReaction", text)
        for partition, share in shares[name].items():
            request = RemoveReaction(name, share.progress.number)
            await self._leaders.ask(partition, request, ShareList, is_write=True)
        return _row(shares[name].values())

    async def _shares(self) -> tuple[dict[str, dict[int, ShareView]], list[int]]:
        """Return the shares by name and partition, and the partitions that have not answered."""
        if not self._core.version.allows(REACTIONS_FORMAT):
            return {}, []
        lists, missing = await self._leaders.ask_each(ListReactions(), ShareList)
        shares: dict[str, dict[int, ShareView]] = {}
        for partition, each in lists.items():
            for share in each.shares:
                shares.setdefault(share.name, {})[partition] = share
        return shares, missing


def _row(shares: Collection[ShareView]) -> dict[str, Any]:
    first, counts = next(iter(shares)), [share.progress for share in shares]
    started = sum(each.started for each in counts)
    return {
        "reaction": first.name,
        "prefix": first.prefix,
        "pending": started + sum(share.progress.queued + share.undecided for share in shares),
        "failed": sum(each.failed for each in counts),
        "skill": first.progress.skill,
        "in_flight": started,
        "done": sum(each.done for each in counts),
        "scanning": any(share.is_scanning for share in shares),
        "stalled": next((share.stalled for share in shares if share.stalled), None),
    }
