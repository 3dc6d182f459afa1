"""The pages of a list of actors, as clients and the command line use them."""

import base64
from typing import Any

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.local.options import typed
from mesh.local.requests.partition_status import unheard
from mesh.local.requests.task_search import MeshList


class ActorPage(MeshList):
    """One page of actors, in the order of type and key. It is a list with a dict for each.

    Attributes:
        next: The cursor to pass as ``after=`` to get the next page, or None after the last page.
    """

    def __init__(self, answer: dict[str, Any]) -> None:
        """Builds the page from a peer's reply to the request ``actors.list``."""
        super().__init__(answer["actors"], unheard(answer))
        # The cursor names the missing partitions, so that only one page has to wait for them.
        cursor = msgspec.msgpack.encode((answer["next"], answer["unavailable"]))
        self.next = base64.urlsafe_b64encode(cursor).decode() if answer["next"] else None


def page_wanted(type: str, limit: int, after: str | None) -> dict[str, Any]:
    """Returns the arguments of ``actors.list``.

    Raises:
        TypeError, ValueError: An argument is not valid.
    """
    wanted = {"actor": typed("type", type, str), "limit": typed("limit", limit, int)}
    if after is None:
        return wanted
    try:
        cursor = base64.urlsafe_b64decode(typed("after", after, str))
        address, without = msgspec.msgpack.decode(cursor, type=tuple[list[str], list[int]])
    except (ValueError, *UNDECODABLE):
        text = f"{after[:80]!r} is not a cursor: pass the one that a page of actors gave"
        raise ValueError(text) from None
    return {**wanted, "after": address, "without": without}
