"""Converts between LangGraph's checkpoints and the form in which a `Thread` holds them."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    Checkpoint,
    CheckpointTuple,
    DeltaChannelHistory,
    get_checkpoint_id,
)

from mesh.integrations.langgraph.records import StrictSerializer
from mesh.integrations.langgraph.threads.pieces import Value
from mesh.integrations.langgraph.threads.pruning import outline_of
from mesh.integrations.langgraph.threads.thread_reader import Entry, Thread
from mesh.integrations.langgraph.threads.thread_writer import Put, PutWrites


class Checkpoints(NamedTuple):
    """The operations of a checkpointer at the thread, namespace and checkpoint of a config."""

    serde: StrictSerializer
    thread_id: str
    namespace: str
    id: str | None

    def put(self, checkpoint: Checkpoint, metadata: Any) -> Put:
        """Serialises a checkpoint that follows this one."""
        return Put(
            outline_of(self.namespace, self.id, checkpoint, metadata),
            self.serde.pack([[{**checkpoint, "channel_values": {}}, metadata]]),
            {name: str(each) for name, each in checkpoint["channel_versions"].items()},
            {name: self.serde.pack([each]) for name, each in checkpoint["channel_values"].items()},
        )

    def put_writes(self, writes: Sequence[tuple[str, Any]], task: str, path: str) -> PutWrites:
        """Serialises a node's writes."""
        if not self.id:
            raise ValueError("writes belong to a checkpoint: give their config a checkpoint_id")
        packed = [
            (WRITES_IDX_MAP.get(channel, number), channel, self.serde.pack([value]))
            for number, (channel, value) in enumerate(writes)
        ]
        return PutWrites(self.namespace, self.id, task, path, packed)

    async def get(self, thread: Thread) -> CheckpointTuple | None:
        """Reads this checkpoint, or without an id the newest one."""
        entry = await thread.entry(self.namespace, self.id)
        await thread.load([entry])
        return self._tuple(thread, entry) if entry.outline else None

    async def search(
        self,
        thread: Thread,
        *,
        in_any_namespace: bool,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """Reads the matching checkpoints, newest first. Each is decoded when it is asked for."""
        end, bound = None, get_checkpoint_id(before) if before else None
        for namespace in (self.namespace, ""):
            if bound and (entry := await thread.entry(namespace, bound)).outline:
                end, bound = entry.position, None

        def matches(entry: Entry) -> bool:
            assert entry.outline is not None, "it is in the index"
            namespace, id = entry.outline[:2]
            metadata = self._value(thread, entry.details)[1] if filter else {}
            return (
                (in_any_namespace or namespace == self.namespace)
                and id == (self.id or id)
                and (not bound or id < bound)
                and all(metadata.get(key) == each for key, each in (filter or {}).items())
            )

        found: list[Entry] = []
        async for page in thread.history(end):
            await thread.fetch(each.details for each in page if filter)
            found += [each for each in page if matches(each)]
            if limit is not None and len(found) >= limit:
                del found[max(limit, 0) :]
                break
        await thread.load(found)
        return (self._tuple(thread, each) for each in found)

    async def deltas(
        self, channels: Sequence[str], thread: Thread
    ) -> dict[str, DeltaChannelHistory]:
        """Reads the writes to `DeltaChannel`s since their last snapshots, a page at a time."""
        entry = await thread.entry(self.namespace, self.id)
        pages, left = thread.history(entry.position), set(channels)
        ancestors: list[tuple[Entry, set[str]]] = []
        while left and entry.outline and (parent := entry.outline.parent):
            while (self.namespace, parent) not in thread.entries:
                if await anext(pages, None) is None:
                    break
            entry = await thread.entry(self.namespace, parent)
            ancestors.append((entry, left))
            left = left - entry.channels.keys()
        await thread.fetch(each.writes for each, _ in ancestors)
        ancestors.reverse()
        seeds = {n: e.channels[n][1] for e, names in ancestors for n in names & e.channels.keys()}
        writes = [w for e, names in ancestors for w in thread.writes(e) if w.channel in names]
        await thread.fetch([*seeds.values(), *(each.value for each in writes)])
        found: dict[str, DeltaChannelHistory] = {name: {"writes": []} for name in channels}
        for name, seed in seeds.items():
            found[name]["seed"] = self._value(thread, seed)
        for _, task, _, name, value in writes:
            found[name]["writes"].append((task, name, self._value(thread, value)))
        return found

    def _tuple(self, thread: Thread, entry: Entry) -> CheckpointTuple:
        assert entry.outline is not None, "it is a checkpoint"
        namespace, id, parent = entry.outline[:3]
        where = {"thread_id": self.thread_id, "checkpoint_ns": namespace}
        checkpoint, metadata = self._value(thread, entry.details)
        for name, (_, value) in entry.channels.items():
            checkpoint["channel_values"][name] = self._value(thread, value)
        return CheckpointTuple(
            {"configurable": {**where, "checkpoint_id": id}},
            checkpoint,
            metadata,
            {"configurable": {**where, "checkpoint_id": parent}} if parent else None,
            [(w.task, w.channel, self._value(thread, w.value)) for w in thread.writes(entry)],
        )

    def _value(self, thread: Thread, value: Value) -> Any:
        return self.serde.unpack(thread.bytes_of(value))[0]
