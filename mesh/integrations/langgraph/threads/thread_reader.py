"""Reads a LangGraph thread from an actor's memory, without decoding the graph's state.

The names below follow the prefix of `actor_memory`. G is the thread's generation.

    thread                   the `Root`
    thread/G/checkpoint/…    the `Entry` of each checkpoint
    thread/G/head/…          the id of the newest checkpoint of each subgraph's namespace
    thread/G/index           a list: the namespace and id of each checkpoint, oldest first
    thread/G/writes          a list: each `Write`
    thread/G/…               further lists: the `pieces` of values, and the notes of the last run

A piece never changes. Pruning writes a new generation, switches the root to it, and then deletes
the old one. A query that reads beside that misses something, and starts again.
"""

from collections.abc import AsyncIterator, Iterable, Sequence
from typing import NamedTuple, Self

from msgspec import Struct
from msgspec.msgpack import decode

from mesh.agent import Refused
from mesh.integrations.langgraph.digests import name_digest
from mesh.integrations.langgraph.threads.actor_memory import Source
from mesh.integrations.langgraph.threads.pieces import Pieces, Value
from mesh.integrations.langgraph.threads.pruning import Outline

ROOT, INDEX, WRITES = "thread", "index", "writes"
FIRST_PAGE, LARGEST_PAGE = 16, 512
"""How many checkpoints of a history are read together."""


class Root(Struct, frozen=True):
    """The value from which the rest of a thread is found.

    Attributes:
        lengths: The length of each list.
        head: The id of the graph's newest checkpoint. Ids follow hosts' clocks, so they cannot say.
        run: The run that began last.
        notes: The name of the list with the records of that run's `Log`.
        first_note: The position of the first one. A run that resumes another inherits some.
        head_note: The position of the one that came with `head`.
    """

    generation: str = ""
    lengths: dict[str, int] = {}
    head: str = ""
    run: str = ""
    notes: str = ""
    first_note: int = 0
    head_note: int = 0


class Entry(Struct):
    """A checkpoint. It has no outline yet if its first writes have overtaken it.

    Attributes:
        position: Its position in the index.
        details: Its metadata, and LangGraph's checkpoint without the channels' values.
        channels: The version and the value of each channel that has a value.
        writes: The spans of its writes.
    """

    outline: Outline | None = None
    position: int = 0
    details: Value = []
    channels: dict[str, tuple[str, Value]] = {}
    writes: Value = []

    @property
    def values(self) -> list[Value]:
        """The stored values, apart from those of its writes."""
        return [self.details, *(value for _, value in self.channels.values())]


class Write(NamedTuple):
    """What a node has written to a channel. Errors and interrupts have negative numbers."""

    path: str
    task: str
    number: int
    channel: str
    value: Value


def incomplete() -> Refused:
    """Returns the error for a thread of which a part is missing."""
    return Refused(
        "IncompleteThread",
        "a part of the thread was deleted while it was read: try again, and if that does not help, "
        "delete the rest with the checkpointer's `adelete_thread`",
    )


class Thread:
    """A thread, which is read as far as it is needed."""

    def __init__(self, source: Source, root: Root) -> None:
        self._source, self.root = source, root
        self.pieces = Pieces(root.lengths)
        self.entries: dict[tuple[str, str], Entry] = {}

    @classmethod
    async def open(cls, source: Source) -> Self:
        """Reads the root of a thread. One that does not exist is empty."""
        return cls(source, _root_of(*await source.values([ROOT])))

    def name(self, kind: str, *of: str) -> str:
        """Returns the name in the memory of a list, a checkpoint or a head."""
        return f"{ROOT}/{self.root.generation}/{kind}" + (f"/{name_digest(*of)}" if of else "")

    async def entry(self, namespace: str, id: str | None) -> Entry:
        """Returns a checkpoint, by default the newest of its namespace, or else an empty entry."""
        if not id and namespace:
            (head,) = await self._values([self.name("head", namespace)])
            id = (head or b"").decode()
        elif not id:
            id = self.root.head
        return (await self._entries([(namespace, id)]))[0] if id else Entry()

    async def history(self, end: int | None = None) -> AsyncIterator[list[Entry]]:
        """Yields pages of the checkpoints before a position in the index, newest first."""
        end, count = self.root.lengths.get(INDEX, 0) if end is None else end, FIRST_PAGE
        while end > 0:
            page: Value = [(INDEX, max(0, end - count), end)]
            await self.fetch([page])
            keys = [decode(each, type=tuple[str, str]) for each in self.pieces.parts(page)]
            yield await self._entries(keys[::-1])
            end, count = end - count, min(count * 4, LARGEST_PAGE)

    async def load(self, entries: Sequence[Entry]) -> None:
        """Reads the values and the writes of checkpoints."""
        await self.fetch(each.writes for each in entries)
        written = [write.value for each in entries for write in self.writes(each)]
        await self.fetch([*written, *(value for each in entries for value in each.values)])

    def writes(self, entry: Entry) -> list[Write]:
        """Returns the writes of a loaded checkpoint. Only special ones replace earlier ones."""
        writes: dict[tuple[str, int], Write] = {}
        for piece in self.pieces.parts(entry.writes):
            write = decode(piece, type=Write)
            if write.number < 0 or (write.task, write.number) not in writes:
                writes[write.task, write.number] = write
        return sorted(writes.values())

    async def notes(self, start: int) -> list[bytes]:
        """Reads the notes of the last run from a position on."""
        name = self.root.notes
        spans: Value = [(name, start, self.root.lengths.get(name, 0))]
        await self.fetch([spans])
        await self.fetch(values := [decode(each, type=Value) for each in self.pieces.parts(spans)])
        return list(map(self.bytes_of, values))

    def bytes_of(self, value: Value) -> bytes:
        """Puts together a value that has been fetched."""
        return b"".join(self.pieces.parts(value))

    async def fetch(self, values: Iterable[Value]) -> None:
        """Reads those pieces of values that have not been read yet."""
        for name, start, end in self.pieces.missing(values):
            pieces = await self._source.items(self.name(name), start, end)
            if len(pieces) != end - start:
                raise incomplete()
            self.pieces.learn(name, start, pieces)

    async def _entries(self, keys: list[tuple[str, str]]) -> list[Entry]:
        unknown = [key for key in keys if key not in self.entries]
        found = await self._values([self.name("checkpoint", *key) for key in unknown])
        for key, each in zip(unknown, found, strict=True):
            self.entries[key] = decode(each, type=Entry) if each else Entry()
        return [self.entries[key] for key in keys]

    async def _values(self, names: list[str]) -> list[bytes | None]:
        if not names or not self.root.lengths:
            return [None] * len(names)
        *values, root = await self._source.values([*names, ROOT])
        if _root_of(root).generation != self.root.generation:
            raise incomplete()
        return values


def _root_of(stored: bytes | None) -> Root:
    return decode(stored, type=Root) if stored else Root()
