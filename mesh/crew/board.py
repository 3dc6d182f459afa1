"""Reads and writes one crew's `records` on the blackboard."""

from collections.abc import Iterable
from typing import Any, TypeVar

import msgspec

from mesh import BlobRef, Client
from mesh.crew.records import Followed, Header, Item, Names, Order, Progress
from mesh.crew.stages import without_blobs

ITEMS, PROGRESS, ORDERS, BLOBS = "items", "progress", "orders", "blobs"
RECEIPTS, REVIEWS, SHARES, NOTIFIED = "receipts", "reviews", "shares", "notified"
IDLE = "idle"
"""How a run has found each idle item to stand. That is for people, and no workflow reads it."""
CLEARED = "cleared"
"""The number of each item's latest workflow when its blobs were removed."""
HOSTS = "hosts"
"""The `Presence` of each host that runs the crew now."""
FOLLOWED = "base"
KNOWN_AGENT = "known-agent"
"""A host at which a known agent has worked. Unlike the header, no later run takes this back."""
SANDBOX = "sandbox"
"""The hosts that require a sandbox for the tests of their changes."""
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

    def followed(self) -> Followed:
        """Return how far the crew has followed its base."""
        return msgspec.convert(self.client.board.get(self.names.key(FOLLOWED), {}), Followed)

    def put_followed(self, followed: Followed) -> None:
        """Store that."""
        self.client.board.put(self.names.key(FOLLOWED), msgspec.to_builtins(followed))

    def known_agents_host(self) -> str:
        """Return a host at which a known agent has worked for the crew, or ""."""
        return msgspec.convert(self.client.board.get(self.names.key(KNOWN_AGENT), ""), str)

    def put_known_agents_host(self, host: str) -> None:
        """Store that."""
        self.client.board.put(self.names.key(KNOWN_AGENT), host)

    def confining_hosts(self) -> list[str]:
        """Return the hosts that require a sandbox. Release 0.7 has stored only a known agent's."""
        if (hosts := self.client.board.get(self.names.key(SANDBOX))) is None:
            return [*filter(None, [self.known_agents_host()])]
        return msgspec.convert(hosts, list[str])

    def put_confining_hosts(self, hosts: list[str]) -> None:
        """Store those."""
        self.client.board.put(self.names.key(SANDBOX), hosts)

    def item(self, id: str) -> Item | None:
        """Return an item, or None if the backlog has never had it."""
        value = self.client.board.get(self.names.key(ITEMS, id))
        return None if value is None else msgspec.convert(value, Item)

    def recorded(self, id: str) -> Progress:
        """Return what an item's workflows have recorded."""
        progress = self._get(PROGRESS, id) or Progress(id)
        return _cleared(progress, self.client.board.get(self.names.key(CLEARED, id)))

    def all_recorded(self) -> dict[str, Progress]:
        """Return the same for all items that have had a workflow."""
        cleared = self.all(CLEARED, int)
        return {
            id: _cleared(it, cleared.get(id)) for id, it in self.all(PROGRESS, Progress).items()
        }

    def progress(self, id: str) -> Progress:
        """Return how an item stands."""
        progress = _newer(self._get(PROGRESS, id) or Progress(id), self._get(IDLE, id))
        return _cleared(progress, self.client.board.get(self.names.key(CLEARED, id)))

    def all_progress(self) -> dict[str, Progress]:
        """Return the same for all items of which anything is known."""
        recorded, idle = self.all(PROGRESS, Progress), self.all(IDLE, Progress)
        newest = idle | {id: _newer(it, idle.get(id)) for id, it in recorded.items()}
        cleared = self.all(CLEARED, int)
        return {id: _cleared(it, cleared.get(id)) for id, it in newest.items()}

    def _get(self, kind: str, id: str) -> Progress | None:
        return msgspec.convert(self.client.board.get(self.names.key(kind, id)), Progress | None)

    def orders(self, id: str) -> list[Order]:
        """Return what people have decided about an item."""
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


def _newer(recorded: Progress, idle: Progress | None) -> Progress:
    return idle if idle is not None and idle.version >= recorded.version else recorded


def _cleared(progress: Progress, runs: int | None) -> Progress:
    return without_blobs(progress) if runs is not None and progress.runs <= runs else progress
