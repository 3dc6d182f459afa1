"""Reads and writes one crew's `records` on the blackboard."""

from collections.abc import Iterable
from typing import Any, TypeVar

import msgspec

from mesh import BlobRef, Client
from mesh.crew.records import Header, Item, Names, Order, Progress

ITEMS, PROGRESS, ORDERS, BLOBS = "items", "progress", "orders", "blobs"
RECEIPTS, REVIEWS = "receipts", "reviews"
BATCH = 64
"""How many entries are written at once, so that the largest fit into one request."""

T = TypeVar("T")


class CrewBoard:
    """One crew's part of the blackboard."""

    def __init__(self, client: Client, names: Names) -> None:
        self.client, self.names = client, names

    def header(self) -> Header | None:
        """Return the crew's description, or None before its first run."""
        return msgspec.convert(self.client.board.get(self.names.header), Header | None)

    def item(self, id: str) -> Item | None:
        """Return an item, or None if the backlog has never had it."""
        value = self.client.board.get(self.names.key(ITEMS, id))
        return None if value is None else msgspec.convert(value, Item)

    def progress(self, id: str) -> Progress:
        """Return how far an item has come."""
        value = self.client.board.get(self.names.key(PROGRESS, id))
        return Progress(id) if value is None else msgspec.convert(value, Progress)

    def orders(self, id: str) -> list[Order]:
        """Return what people have decided about an item, the oldest first."""
        return msgspec.convert(self.client.board.get(self.names.key(ORDERS, id), []), list[Order])

    def all(self, kind: str, type: type[T]) -> dict[str, T]:
        """Return all entries of one kind, by the rest of their keys."""
        prefix = self.names.key(kind, "")
        return {
            entry.key.removeprefix(prefix): msgspec.convert(entry.value, type)
            for entry in self.client.board.ls(prefix)
        }

    def put(self, kind: str, records: Iterable[Item | Progress]) -> None:
        """Store items or their progress."""
        values = [(self.names.key(kind, it.id), msgspec.to_builtins(it)) for it in records]
        for start in range(0, len(values), BATCH):
            self.client.board.put_many(dict(values[start : start + BATCH]))

    def order(self, id: str, order: Order) -> None:
        """Add what a person has decided."""
        self.client.board.append(self.names.key(ORDERS, id), msgspec.to_builtins(order))

    def put_blob(self, id: str, content: bytes) -> BlobRef:
        """Store a blob for an item."""
        blob = self.client.blobs.put(content)
        self.note_blob(id, blob)
        return blob

    def note_blob(self, id: str, blob: Any) -> None:
        """Remember that an item has a blob, so that `cleanup` finds it."""
        self.client.board.add(self.names.key(BLOBS, id), msgspec.convert(blob, BlobRef).blob)
