"""Reaches the thread with a given id from any workflow: each thread is the memory of one actor.

A handler uses its own actor's thread directly. Other threads are read through a query and changed
through a handler, which are registered here. Actors of a second type remember which threads have
checkpoints with a given ``run_id``.
"""

import asyncio
import inspect
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import accumulate
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from msgspec import Struct
from msgspec.msgpack import decode, encode

from mesh.agent import Context, Refused
from mesh.agent.declaration.actor import QUERY_RETENTION, Actor
from mesh.agent.workflow.step_runner import StepRunner
from mesh.integrations.durable import units
from mesh.integrations.langgraph.digests import name_digest
from mesh.integrations.langgraph.threads.actor_memory import OwnMemory, Source
from mesh.integrations.langgraph.threads.thread_reader import Thread
from mesh.integrations.langgraph.threads.thread_writer import (
    Put,
    PutWrites,
    ThreadWriter,
    contents_of,
)
from mesh.local.values.annotations import set_annotations
from mesh.local.values.sensitive import InternalPayload

T = TypeVar("T")
READS_LIMIT = 4
"""How often a read starts, if its thread is pruned each time."""
ANSWER_BYTES = 4 * 1024 * 1024
ANSWER_ITEMS = 2000
"""The most that one query returns of another actor's thread."""


class Prune(Struct, tag="prune"):
    """Deletes the checkpoints of these runs, or with None all but the newest ones."""

    run_ids: list[str] | None = None


class Copy(Struct, tag="copy"):
    """Fills an empty thread with the checkpoints of another."""

    source: str


class Delete(Struct, tag="delete"):
    """Deletes a thread."""


Change = Put | PutWrites | Prune | Copy | Delete

_LOCKS: WeakKeyDictionary[StepRunner, asyncio.Lock] = WeakKeyDictionary()
_REGISTERED: "WeakKeyDictionary[Actor, ThreadActors]" = WeakKeyDictionary()


def writer_lock() -> asyncio.Lock:
    """Returns the lock that a branch of the current turn holds while it changes the thread."""
    return _LOCKS.setdefault(units.workflow()[1], asyncio.Lock())


def thread_actors(actor: Actor) -> "ThreadActors":
    """Returns the threads of a type of actor, and registers their skills the first time."""
    if not isinstance(actor, Actor):
        raise TypeError(
            f"MeshSaver takes the actors that hold its threads, not {actor!r}: write "
            '`MeshSaver(agent.actor("chat", key="thread_id"))`'
        )
    if actor not in _REGISTERED:
        _REGISTERED[actor] = ThreadActors(actor)
    return _REGISTERED[actor]


class ThreadActors:
    """The threads in the actors of one type."""

    def __init__(self, actor: Actor) -> None:
        self.type, self._key = actor.type, actor.key
        runs = Actor(actor._workflow, f"{actor.type}.runs", actor.key, None)  # noqa: SLF001
        self._register(actor.query, "read_thread", _answer_read)
        self._register(actor.handler, "change_thread", self._apply)
        self._register(runs.handler, "index_run", _index_run)

    def own_id(self) -> str | None:
        """Returns the id of the thread whose actor the running workflow belongs to, if any."""
        actor = units.workflow()[0].actor
        return actor.key if actor is not None and actor.type == self.type else None

    async def read(self, thread_id: str, reader: Callable[[Thread], Awaitable[T]]) -> T:
        """Returns what `reader` finds in a thread, without waiting for a turn that is running."""
        source: Source = _OtherMemory(partial(self._call, "read_thread", thread_id))
        if thread_id == self.own_id():
            source = OwnMemory(units.workflow()[0])
        with units.run("reading a thread", thread_id):
            for _ in range(READS_LIMIT - 1):
                try:
                    return await reader(await Thread.open(source))
                except Refused as error:
                    if error.kind != "IncompleteThread":
                        raise
            return await reader(await Thread.open(source))

    async def change(self, thread_id: str, change: Change) -> Any:
        """Changes a thread between its runs.

        Returns:
            The change as it was first made, because LangGraph makes up other ids in a replay.
        """

        async def first_made() -> str:
            return b64encode(encode(change)).decode()

        with units.run("changing a thread", thread_id):
            request = b64decode(await units.kept(type(change).__name__, thread_id, first_made))
            if thread_id == self.own_id():
                await self._apply(units.workflow()[0], request)
            else:
                await self._call("change_thread", thread_id, request)
        return decode(request, type=Change)

    async def index(self, run_id: str) -> None:
        """Notes that this actor's thread is about to get checkpoints of a run."""
        if run_id:
            await self._index(run_id, added=[self.own_id()])

    async def delete_run(self, run_id: str) -> None:
        """Deletes the checkpoints of a run from all threads that have any."""
        with units.run("deleting a run", run_id):
            for thread_id in await self._index(run_id):
                await self.change(thread_id, Prune([run_id]))
                await self._index(run_id, removed=[thread_id])

    async def _index(self, run_id: str, **changes: Any) -> list[str]:
        answer = await self._call("index_run", name_digest(run_id), encode(changes))
        return decode(answer, type=list[str])

    async def _apply(self, ctx: Context, request: bytes) -> None:
        change, memory = decode(request, type=Change), OwnMemory(ctx)
        async with writer_lock():
            thread = await Thread.open(memory)
            writer = ThreadWriter(memory, thread, await new_token(ctx))
            match change:
                case Put() | PutWrites():
                    await self.index(change.outline.run_id if isinstance(change, Put) else "")
                    await writer.apply(change)
                case Prune():
                    await writer.replace_with(await contents_of(thread, change.run_ids))
                case Copy():
                    await self._copy(change.source, writer)
                case Delete():
                    await writer.delete()

    async def _copy(self, source: str, writer: ThreadWriter) -> None:
        if writer.thread.root.lengths:
            raise not_empty(self.own_id())
        contents = await self.read(source, contents_of)
        for run_id in sorted({each.outline.run_id for each in contents.entries if each.outline}):
            await self.index(run_id)
        await writer.replace_with(contents)

    async def _call(self, skill: str, key: str, request: bytes) -> bytes:
        inputs = {self._key: key, "encoded_request": b64encode(request).decode()}
        return b64decode(await units.workflow()[0].call(f"{self.type}.{skill}", **inputs))

    def _register(
        self, declare: Any, skill: str, answer: Callable[[Context, bytes], Awaitable[Any]]
    ) -> None:
        async def handle(ctx: Context, **inputs: str) -> str:
            found = await answer(ctx, b64decode(inputs["encoded_request"]))
            return b64encode(encode(found)).decode()

        # The program has chosen the name of the input that is the key.
        types = {"ctx": Context, self._key: str, "encoded_request": InternalPayload}
        kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
        parameters = [inspect.Parameter(name, kind, annotation=types[name]) for name in types]
        vars(handle)["__signature__"] = inspect.Signature(parameters)
        set_annotations(handle, {**types, "return": InternalPayload})
        handle.__doc__ = (
            "Is used by LangGraph's checkpointer, and is not meant to be called directly."
        )
        declare(name=f"{self.type}.{skill}", retention=QUERY_RETENTION)(handle)


def not_empty(thread_id: str | None) -> Refused:
    """Returns the error for a copy onto a thread that has checkpoints."""
    return Refused(
        "ThreadExists",
        f"the thread {thread_id!r} is not empty, so nothing was copied to it: choose a new id, or "
        "delete that thread first",
    )


async def new_token(ctx: Context) -> str:
    """Returns a token for a `ThreadWriter`. A task's id alone can be used again later."""
    return name_digest(ctx.idempotency_key, str(await ctx.now()))


class _OtherMemory:
    """A `Source` for the memory of another actor."""

    def __init__(self, call: Callable[[bytes], Awaitable[bytes]]) -> None:
        self._call = call

    async def values(self, names: Sequence[str]) -> list[bytes | None]:
        found: list[bytes | None] = []
        while len(found) < len(names):
            found += decode(await self._call(encode([names[len(found) :], None])))
        return found

    async def items(self, name: str, start: int, end: int) -> list[bytes]:
        found: list[bytes] = []
        while (at := start + len(found)) < end:
            if not (more := decode(await self._call(encode([[], (name, at, end)])))):
                break
            found += more
        return found


async def _answer_read(ctx: Context, request: bytes) -> Sequence[bytes | None]:
    names, span = decode(request, type=tuple[list[str], tuple[str, int, int] | None])
    found: Sequence[bytes | None]
    if span is None:
        found = await OwnMemory(ctx).values(names[:ANSWER_ITEMS])
    else:
        name, start, end = span
        found = await OwnMemory(ctx).items(name, start, min(end, start + ANSWER_ITEMS))
    sizes = accumulate(len(each or b"") for each in found)
    return found[: sum(size <= ANSWER_BYTES for size in sizes)]


async def _index_run(ctx: Context, request: bytes) -> list[str]:
    changes, batch = decode(request, type=dict[str, list[str]]), ctx.memory.batch()
    for thread_id in changes.get("added", ()):
        batch.set(thread_id, None)
    for thread_id in changes.get("removed", ()):
        batch.delete(thread_id)
    await batch.commit()
    return [] if changes else await ctx.memory.names()
