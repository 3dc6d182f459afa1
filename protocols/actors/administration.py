"""Lists, shows and deletes the actors of one partition.

These requests use only rows, so no task is paged in. Sensitive values do not leave the leader.
"""

from typing import Annotated, Literal

import msgspec

from mesh.definitions.limits import SENSITIVE_PREFIX
from protocols.actors.expiry import ActorExpiry
from protocols.actors.memory import Entry, Memory
from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.bounds import Address
from protocols.tasks.messages import KeyField
from protocols.tasks.request_table import ANY_MEMBER, RequestTable
from protocols.tasks.rows.actor_rows import ACTORS, Actor, actor_decoder, address_in
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.tables import end_of
from protocols.wire import CountField, NameField

INTERNAL = "mesh."
"""The types of the mesh's own actors begin with this. They are hidden, and cannot be deleted."""
PAGE_ACTORS = 1000
QUEUE_SHOWN, NAMES_SHOWN, ITEMS_SHOWN = 20, 50, 5
"""How many waiting turns, names in the memory, and last items of each list are shown."""
SHOWN_BYTES = 4096
"""Of a larger value or item, only the size is shown."""
PAGE_ITEMS, ITEM_BYTES = 100, 256 * 1024
"""The items in one page of a list, and the size above which only an item's size is given."""
SCANNED_BYTES = 4 * 1024 * 1024
"""A preview ends with the name at which it has read this much."""

AddressField = tuple[NameField, KeyField, NameField]


PREFIXES_LIMIT = 1024
PrefixesField = Annotated[tuple[str, ...], msgspec.Meta(max_length=PREFIXES_LIMIT)] | None


class ListActors(msgspec.Struct, frozen=True, array_like=True, tag="actors.list"):
    """Asks for the actors after an address, of one type or of all."""

    actor: NameField
    after: AddressField
    limit: Annotated[int, msgspec.Meta(ge=1, le=PAGE_ACTORS)]
    prefixes: PrefixesField = None
    """If set, only the actors whose type, NUL, key and NUL start with one of these."""


class ActorPage(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `ListActors`: one page of actors, in the order of their addresses."""

    actors: Annotated[tuple[tuple[Address, Actor], ...], msgspec.Meta(max_length=PAGE_ACTORS)]
    has_more: bool


class ShowActor(msgspec.Struct, frozen=True, array_like=True, tag="actors.show"):
    """Asks an actor's leader for its state, its queued turns and one page of its memory.

    The page lists the memory's names that follow `after`, so "" gives the first ones. With None,
    the memory is left out.
    """

    address: AddressField
    after: KeyField | None = None


class Preview(msgspec.Struct, frozen=True, array_like=True):
    """One name in a memory, with its value or its last items.

    Each of `values` is the encoded value, its size if it is too large, or None if it is sensitive.
    """

    name: KeyField
    kind: Literal["value", "list"]
    size: CountField
    length: CountField
    values: Annotated[tuple[bytes | int | None, ...], msgspec.Meta(max_length=ITEMS_SHOWN)]


class ActorDetails(msgspec.Struct, frozen=True, array_like=True):
    """An actor, the first turns in its mailbox, and a part of its memory."""

    actor: Actor
    queue: Annotated[tuple[NameField, ...], msgspec.Meta(max_length=QUEUE_SHOWN)]
    memory: Annotated[tuple[Preview, ...], msgspec.Meta(max_length=NAMES_SHOWN)]
    has_more: bool


class ReadItems(msgspec.Struct, frozen=True, array_like=True, tag="actors.items"):
    """Asks for the items of a list in an actor's memory before an index, or for its last ones."""

    address: AddressField
    name: KeyField
    before: CountField | None
    limit: Annotated[int, msgspec.Meta(ge=1, le=PAGE_ITEMS)]


class ItemPage(msgspec.Struct, frozen=True, array_like=True):
    """The items of a list from the index `first`, in the form of `Preview.values`."""

    first: CountField
    length: CountField
    values: Annotated[tuple[bytes | int | None, ...], msgspec.Meta(max_length=PAGE_ITEMS)]


class DeleteActor(msgspec.Struct, frozen=True, array_like=True, tag="actors.delete"):
    """Asks to delete an actor's memory, unless that has changed since the sender looked at it.

    `memory` and `revision` identify what the sender saw, so a late copy of the request cannot
    delete anything newer.
    """

    address: AddressField
    memory: CountField
    revision: CountField


class ActorDeleted(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `DeleteActor`: the actor's memory no longer exists."""


class ActorAdministration:
    """Answers the requests to list, show and delete the actors of the partitions led here."""

    def __init__(self, expiry: ActorExpiry) -> None:
        self._expiry = expiry

    def add_requests(self, table: RequestTable) -> None:
        """Have these requests answered."""
        table.add(ListActors, self.list_actors, ANY_MEMBER)
        table.add(ShowActor, self.show_actor, ANY_MEMBER)
        table.add(ReadItems, self.read_items, ANY_MEMBER)
        table.add(DeleteActor, self.delete_actor, ANY_MEMBER)

    def list_actors(
        self, link: bytes, partition: Partition, asked: ListActors, now: Now
    ) -> ActorPage:
        """Return one page of actors."""
        prefix = ACTORS + (f"{asked.actor}\0".encode() if asked.actor else b"")
        first = max(prefix, ACTORS + "\0".join(asked.after).encode() + b"\0")
        last, hidden = end_of(prefix), ACTORS + INTERNAL.encode()
        found: list[tuple[Address, Actor]] = []
        ranges = [(first, min(last, hidden)), (max(first, end_of(hidden)), last)]
        if asked.prefixes is not None:
            starts = sorted([ACTORS + each.encode() for each in asked.prefixes])
            ranges = [
                (max(low, at), min(high, end_of(at))) for low, high in ranges for at in starts
            ]
        start = first
        for low, end in ranges:
            if low >= end:
                continue
            start = max(start, low)  # One prefix may contain another.
            while start < end and len(found) <= asked.limit:
                rows = partition.rows.scan(start, end, asked.limit + 1 - len(found))
                found += [
                    (address_in(k.removeprefix(ACTORS)), actor_decoder.decode(v)) for k, v in rows
                ]
                start = rows[-1][0] + b"\0" if rows else end
        return ActorPage(tuple(found[: asked.limit]), len(found) > asked.limit)

    def show_actor(
        self, link: bytes, partition: Partition, asked: ShowActor, now: Now
    ) -> ActorDetails:
        """Return an actor's state, the first turns in its mailbox, and a preview of its memory.

        Raises:
            Refused: UnknownActor.
        """
        address, actors = _visible(asked.address), partition.actors
        actor = actors.get(address)
        if not (actor.turns or actor.memory):
            raise _unknown(address)
        entries: dict[str, Entry] = {}
        if asked.after is not None:
            entries = Memory(actors, actor).entries("", asked.after, NAMES_SHOWN + 1)
        previews: list[Preview] = []
        scanned = 0
        for name, entry in entries.items():
            if len(previews) == NAMES_SHOWN or scanned >= SCANNED_BYTES:
                break
            values = [] if entry.list else Memory(actors, actor).get(name)
            # Together the items could be more than one step of a turn may read.
            for index in range(entry.length)[-ITEMS_SHOWN:]:
                values += Memory(actors, actor).range(name, index, 1)
            scanned += sum(map(len, values))
            shown = tuple([_shown(bytes(value)) for value in values])
            previews.append(
                Preview(name, "list" if entry.list else "value", entry.size, entry.length, shown)
            )
        queue = tuple(actors.waiting(address, QUEUE_SHOWN))
        return ActorDetails(actor, queue, tuple(previews), len(previews) < len(entries))

    def read_items(self, link: bytes, partition: Partition, asked: ReadItems, now: Now) -> ItemPage:
        """Return one page of a list in an actor's memory. A list that does not exist is empty.

        Raises:
            Refused: UnknownActor, or InvalidMemory if the name holds a value.
        """
        actors = partition.actors
        actor = actors.get(_visible(asked.address))
        length = Memory(actors, actor).length(asked.name)
        first = length if asked.before is None else min(asked.before, length)
        values: list[bytes | int | None] = []
        scanned = 0
        while first and len(values) < asked.limit and scanned < SCANNED_BYTES:
            first -= 1
            for item in Memory(actors, actor).range(asked.name, first, 1):
                scanned += len(item)
                values.append(_shown(bytes(item), ITEM_BYTES))
        return ItemPage(first, length, tuple(reversed(values)))

    def delete_actor(
        self, link: bytes, partition: Partition, asked: DeleteActor, now: Now
    ) -> ActorDeleted:
        """Delete an actor's memory, unless it is gone already.

        Raises:
            Refused: ActorBusy or UnknownActor.
        """
        address, actors = _visible(asked.address), partition.actors
        actor = actors.get(address)
        if (actor.turns or actor.memory) and actor.memory == asked.memory:
            require_idle(address, actor)
            if actor.revision != asked.revision:
                text = (
                    f"the actor {address.name} was not deleted, because a turn has just changed it"
                )
                raise Refused("ActorBusy", f"{text}; try again")
            actors.forget_memory(actor)
            actors.put(address, actor)
            self._expiry.actors_changed(partition, now)
        return ActorDeleted()


def require_idle(address: Address, actor: Actor) -> None:
    """Refuse to delete an actor that has unfinished turns."""
    if actor.turns:
        raise Refused(
            "ActorBusy",
            f"the actor {address.name} was not deleted, because it has unfinished turns "
            f"({actor.turns}); wait for them, or run `mesh cancel --actor TYPE KEY`",
        )


def _shown(value: bytes, most: int = SHOWN_BYTES) -> bytes | int | None:
    if value.startswith(SENSITIVE_PREFIX):
        return None
    return value if len(value) <= most else len(value)


def _visible(fields: AddressField) -> Address:
    address = Address(*fields)
    if address.type.startswith(INTERNAL):
        raise _unknown(address)
    return address


def _unknown(address: Address) -> Refused:
    return Refused(
        "UnknownActor",
        f"there is no actor {address.name}: it has no memory and no unfinished turn. "
        "`mesh actors` lists those that exist",
    )
