"""Changes the thread in the memory of the actor whose handler is running.

A change may take several steps, and only its last step makes it visible. The same change to the
same thread always takes the same steps, so a replay finds them.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from langgraph.checkpoint.serde.types import TASKS
from langgraph.constants import START
from msgspec import Struct
from msgspec.msgpack import encode
from msgspec.structs import replace

from mesh.integrations.langgraph.digests import name_digest
from mesh.integrations.langgraph.threads.actor_memory import OwnMemory
from mesh.integrations.langgraph.threads.pruning import Outline, remaining
from mesh.integrations.langgraph.threads.thread_reader import (
    INDEX,
    ROOT,
    WRITES,
    Entry,
    Root,
    Thread,
    Write,
)

STEP_BYTES = 2 * 1024 * 1024
STEP_ITEMS = 1000
"""The most that one step appends or deletes."""


class Put(Struct, tag="put"):
    """A new checkpoint, with the versions and the serialised values of its channels."""

    outline: Outline
    details: bytes
    versions: dict[str, str]
    values: dict[str, bytes]


class PutWrites(Struct, tag="writes"):
    """The writes of a node, each with its number, its channel and its serialised value."""

    namespace: str
    id: str
    task: str
    path: str
    writes: list[tuple[int, str, bytes]]


class Contents(NamedTuple):
    """Loaded checkpoints of a thread, oldest first, and the notes that resuming it needs."""

    thread: Thread
    entries: list[Entry]
    notes: list[bytes]


async def contents_of(thread: Thread, run_ids: Sequence[str] | None = ()) -> Contents:
    """Reads what remains of a thread without these runs; see `remaining`."""
    entries = [each async for page in thread.history() for each in page][::-1]
    kept = remaining([each.outline for each in entries if each.outline], run_ids)
    entries = [each for each in entries if each.outline and each.outline[:2] in kept]
    await thread.load(entries)
    notes = await thread.notes(thread.root.head_note) if ("", thread.root.head) in kept else []
    return Contents(thread, entries, notes)


class ThreadWriter:
    """Writes to a thread that nothing else changes meanwhile. After an error it is unusable.

    Args:
        memory: The memory that holds the thread.
        thread: The thread, which is kept up to date.
        token: Text that no other writer of this thread has, and that is the same in a replay.
    """

    def __init__(self, memory: OwnMemory, thread: Thread, token: str) -> None:
        self._memory, self.thread, self._token = memory, thread, token
        thread.root = replace(thread.root, generation=thread.root.generation or token)

    async def begin_run(self, notes: Sequence[bytes], *, resumes: bool) -> None:
        """Makes this the thread's last run, with its first notes."""
        thread, old = self.thread, self.thread.root
        root = replace(old, run=self._token, first_note=old.head_note)
        deleted: dict[str, bytes | None] = {}
        if not (resumes and old.notes):
            root = replace(root, notes=f"notes/{self._token}", first_note=0, head_note=0)
            for name in (old.notes, _long(old.notes)):
                if thread.pieces.lengths.pop(name, 0):
                    deleted[thread.name(name)] = None
        await self._commit(root, deleted, notes)

    async def apply(self, change: Put | PutWrites | None, notes: Sequence[bytes] = ()) -> None:
        """Stores a change together with notes of the current run."""
        if isinstance(change, Put):
            await self._put(change, notes)
        elif change is not None:
            await self._put_writes(change, notes)
        else:
            await self._commit(self.thread.root, {}, notes)

    async def replace_with(self, contents: Contents) -> None:
        """Replaces the thread with a new generation, and frees the space of all others."""
        if not contents.entries:
            await self.delete()
            return
        notes = f"notes/{self._token}"
        new = Thread(self._memory, Root(self._token, notes=notes))
        pieces, values = new.pieces, {}
        writes = [contents.thread.writes(each) for each in contents.entries]
        used = [value for each in contents.entries for value in each.values]
        pieces.take_over(contents.thread.pieces, used + [w.value for each in writes for w in each])
        for entry, its_writes in zip(contents.entries, writes, strict=True):
            assert entry.outline is not None, "it was in the index"
            namespace, id = entry.outline[:2]
            entry.position = pieces.add(INDEX, encode((namespace, id)))
            entry.writes = pieces.extended([], WRITES, map(encode, its_writes))
            values[new.name("checkpoint", namespace, id)] = encode(entry)
            if namespace:
                values[new.name("head", namespace)] = id.encode()
            else:
                new.root = replace(new.root, head=id)
        for note in contents.notes:
            pieces.add(notes, encode(pieces.of_other(note, _long(notes))))
        for step in _steps([(new.name(name), piece) for name, piece in pieces.unsaved]):
            await self._memory.write({}, step)
        for step in _steps(list(values.items())):
            await self._memory.write(dict(step))
        await self._switch_to(replace(new.root, lengths=pieces.lengths))

    async def delete(self) -> None:
        """Deletes the thread, and leaves the rest of the actor's memory as it is."""
        await self._switch_to(None)

    async def _switch_to(self, root: Root | None) -> None:
        await self._memory.write({ROOT: encode(root) if root else None})
        names = await self._memory.names(f"{ROOT}/")
        old = [each for each in names if root is None or each.split("/")[1] != root.generation]
        for at in range(0, len(old), STEP_ITEMS):
            await self._memory.write(dict.fromkeys(old[at : at + STEP_ITEMS]))

    async def _put(self, put: Put, notes: Sequence[bytes]) -> None:
        thread, pieces, root = self.thread, self.thread.pieces, self.thread.root
        namespace, id, parent_id = put.outline[:3]
        parent = await self._followed(namespace, parent_id) if parent_id else Entry()
        entry = await thread.entry(namespace, id)
        entry.channels = {n: c for n, c in parent.channels.items() if put.versions.get(n) == c[0]}
        # The input and the `Send`s come last, because they may repeat the other channels.
        for name in sorted(put.values, key=lambda name: name in (START, TASKS)):
            if name in (START, TASKS):
                value = pieces.of_other(put.values[name])
            else:
                value = pieces.of_channel(_list_of(name), put.values[name])
            entry.channels[name] = (put.versions.get(name, ""), value)
        values: dict[str, bytes | None] = {}
        indexed = []
        if entry.outline is None:
            entry.position = pieces.lengths.get(INDEX, 0)
            indexed.append((INDEX, encode((namespace, id))))
            if namespace:
                values[thread.name("head", namespace)] = id.encode()
            else:
                root = replace(root, head=id, head_note=pieces.lengths.get(root.notes, 0))
        entry.outline, entry.details = put.outline, pieces.of_other(put.details)
        values[thread.name("checkpoint", namespace, id)] = encode(entry)
        await self._commit(root, values, notes, indexed)

    async def _put_writes(self, change: PutWrites, notes: Sequence[bytes]) -> None:
        thread, pieces = self.thread, self.thread.pieces
        entry = await self._followed(change.namespace, change.id)
        writes = [
            encode(Write(change.path, change.task, number, channel, pieces.of_other(packed)))
            for number, channel, packed in change.writes
        ]
        entry.writes = pieces.extended(entry.writes, WRITES, writes)
        name = thread.name("checkpoint", change.namespace, change.id)
        await self._commit(thread.root, {name: encode(entry)}, notes)

    async def _followed(self, namespace: str, id: str) -> Entry:
        """Reads the checkpoint whose pieces the next values are likely to share."""
        entry = await self.thread.entry(namespace, id)
        await self.thread.fetch(entry.values)
        for name, (_, value) in entry.channels.items():
            self.thread.pieces.follow(_list_of(name), value)
        return entry

    async def _commit(
        self,
        root: Root,
        values: dict[str, bytes | None],
        notes: Sequence[bytes],
        indexed: Sequence[tuple[str, bytes]] = (),
    ) -> None:
        pieces = self.thread.pieces
        noted = [(root.notes, encode(pieces.of_other(each, _long(root.notes)))) for each in notes]
        *earlier, pieces.unsaved = _steps(pieces.unsaved)
        for step in earlier:
            lengths = dict(self.thread.root.lengths)
            for name, _ in step:
                lengths[name] = lengths.get(name, 0) + 1
            await self._write(replace(self.thread.root, lengths=lengths), {}, step)
        for name, piece in (*indexed, *noted):
            pieces.add(name, piece)
        last, pieces.unsaved = pieces.unsaved, []
        await self._write(replace(root, lengths=dict(pieces.lengths)), values, last)

    async def _write(
        self, root: Root, values: dict[str, bytes | None], pieces: list[tuple[str, bytes]]
    ) -> None:
        items = [(self.thread.name(name), piece) for name, piece in pieces]
        await self._memory.write({**values, ROOT: encode(root)}, items)
        self.thread.root = root


def _steps(items: list[tuple[str, bytes]]) -> Iterator[list[tuple[str, bytes]]]:
    step: list[tuple[str, bytes]] = []
    size = 0
    for item in items:
        if size >= STEP_BYTES or len(step) == STEP_ITEMS:
            yield step
            step, size = [], 0
        step.append(item)
        size += len(item[1])
    yield step


def _list_of(channel: str) -> str:
    return f"channel/{name_digest(channel)}"


def _long(notes: str) -> str:
    return f"{notes}/long"
