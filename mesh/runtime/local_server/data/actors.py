"""Answers the requests that list, inspect and delete actors."""

import heapq
from collections.abc import Callable
from itertools import islice
from operator import itemgetter
from typing import Annotated, Any

import msgspec

from mesh.local.values.sensitive import MASK
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.views.core_views import seconds
from mesh.runtime.local_server.views.step_masks import decoded
from protocols.actors.administration import (
    PAGE_ACTORS,
    PAGE_ITEMS,
    ActorDeleted,
    ActorDetails,
    ActorPage,
    AddressField,
    DeleteActor,
    ItemPage,
    ListActors,
    PrefixesField,
    Preview,
    ReadItems,
    ShowActor,
    require_idle,
)
from protocols.tasks.bounds import Address
from protocols.tasks.ids import partition_of
from protocols.tasks.lifecycle.addressing import hint_of
from protocols.tasks.messages import KeyField, LedField
from protocols.tasks.rows.actor_rows import Actor
from protocols.wire import CountField, NameField

SPARE_ACTORS = 32
"""Each partition is asked for its share of a page and this many more, as the shares vary."""


class _List(msgspec.Struct, forbid_unknown_fields=True):
    """`after` and `without` are the ``next`` and the ``unavailable`` of the previous page."""

    actor: NameField = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=PAGE_ACTORS)] = 100
    after: AddressField | None = None
    without: LedField = ()
    prefixes: PrefixesField = None


class _One(msgspec.Struct, forbid_unknown_fields=True):
    actor: NameField
    key: KeyField | int
    space: NameField = "default"


class _Show(_One):
    after: KeyField = ""


class _Items(_One, kw_only=True):
    name: KeyField
    before: CountField | None = None
    limit: Annotated[int, msgspec.Meta(ge=1, le=PAGE_ITEMS)] = PAGE_ITEMS


class ActorService:
    """Passes requests about actors to the leaders of their partitions."""

    def __init__(self, leaders: LeaderClient) -> None:
        self._leaders = leaders

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {
            "actors.list": self.page,
            "actors.show": self.show,
            "actors.items": self.items,
            "actors.delete": self.delete,
        }

    async def page(self, arguments: Any) -> dict[str, Any]:
        """Return the next actors of all partitions, in the order of type and key."""
        asked, count = checked(arguments, _List), await self._leaders.count()
        share = min(asked.limit, asked.limit // count + SPARE_ACTORS)
        pages, missing = await self._leaders.ask_each(
            ListActors(asked.actor, asked.after or ("", "", ""), share, asked.prefixes),
            ActorPage,
            [partition for partition in range(count) if partition not in asked.without],
        )
        merged = heapq.merge(*[page.actors for page in pages.values()], key=itemgetter(0))
        found = list(islice(merged, asked.limit + 1))
        # Beyond the last actor of an incomplete page, some of that partition's could be missing.
        ends = [page.actors[-1][0] for page in pages.values() if page.has_more and page.actors]
        if len(found) > asked.limit:
            ends.append(found[asked.limit - 1][0])
        end = min(ends, default=None)
        return {
            "actors": [_row(*each) for each in found if end is None or each[0] <= end],
            "next": end and list(end),
            "unavailable": sorted({*missing, *asked.without}),
        }

    async def show(self, arguments: Any) -> dict[str, Any]:
        """Return one actor, with its queue and a preview of its memory."""
        asked = checked(arguments, _Show)
        address, partition, details = await self._read(asked, asked.after)
        return {
            **_row(address, details.actor),
            "partition": partition,
            "queue": list(details.queue),
            "memory": [_entry(each) for each in details.memory],
            "next": details.memory[-1].name if details.has_more and details.memory else None,
        }

    async def items(self, arguments: Any) -> dict[str, Any]:
        """Return the last items of a list in an actor's memory, or those before an index."""
        asked = checked(arguments, _Items)
        address, partition = await self._locate(asked)
        request = ReadItems(address, asked.name, asked.before, asked.limit)
        page = await self._leaders.ask(partition, request, ItemPage, is_write=False)
        return {"first": page.first, "length": page.length, "items": [*map(_value, page.values)]}

    async def delete(self, arguments: Any) -> dict[str, Any]:
        """Delete an idle actor, and return it as it was."""
        address, partition, details = await self._read(checked(arguments, _One), None)
        require_idle(address, details.actor)
        request = DeleteActor(address, details.actor.memory, details.actor.revision)
        await self._leaders.ask(partition, request, ActorDeleted, is_write=True)
        return _row(address, details.actor)

    async def _locate(self, asked: _One) -> tuple[Address, int]:
        address = Address(asked.actor, str(asked.key), asked.space)
        return address, partition_of(hint_of(address), await self._leaders.count())

    async def _read(self, asked: _One, after: str | None) -> tuple[Address, int, ActorDetails]:
        address, partition = await self._locate(asked)
        request = ShowActor(address, after)
        details = await self._leaders.ask(partition, request, ActorDetails, is_write=False)
        return address, partition, details


def _row(address: Address, actor: Actor) -> dict[str, Any]:
    return {
        "actor": address.type,
        "key": address.key,
        "busy": bool(actor.holder),
        "queued": actor.queued,
        "space": address.space,
        "holder": actor.holder or None,
        "released": actor.turns - actor.queued - bool(actor.holder),
        "bytes": actor.size,
        "used": seconds(actor.used_wall_ns),
        "expire": actor.expire_ms / 1000 or None,
        "expires": seconds(actor.expires_wall_ns),
    }


def _entry(preview: Preview) -> dict[str, Any]:
    entry = {"name": preview.name, "kind": preview.kind, "bytes": preview.size}
    values = [_value(each) for each in preview.values]
    if preview.kind == "list":
        return {**entry, "length": preview.length, "tail": values}
    return {**entry, "value": values[0] if values else None}


def _value(shown: bytes | int | None) -> Any:
    if not isinstance(shown, bytes):
        return MASK if shown is None else f"<{shown} bytes>"
    return decoded(msgspec.Raw(shown))
