"""A LangGraph checkpointer that stores checkpoints in the history of the running workflow.

Each change is recorded as a step, in one numbered log for each run. An attempt starts by applying
that log to LangGraph's own in-memory saver, which then serves all reads.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import takewhile
from typing import Any, TypeVar

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    get_checkpoint_metadata,
)
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.types import ERROR, INTERRUPT

from mesh.agent import Refused
from mesh.agent.notes import DONE, NOTE
from mesh.integrations.durable import units
from mesh.integrations.durable.failures import noted_error
from mesh.integrations.langgraph.left_over import LeftOver
from mesh.integrations.langgraph.nodes import Started, id_of_node
from mesh.integrations.langgraph.records import StrictSerializer, Types
from mesh.integrations.langgraph.stateful import CALL, CALLER, StatefulCalls
from mesh.integrations.langgraph.task_errors import TaskErrors
from mesh.local.values import decode_value

T = TypeVar("T")
LABEL = "checkpoint"
TASKS_IN_A_RECORD = 200
FORMAT = 2
"""Ends the record of a checkpoint whose tool calls have lanes of their own."""


class Log:
    """The recorded checkpoints of one durable graph run, and the state that is derived from them.

    Attributes:
        memory: what the changes so far have come to.
        latest: the newest checkpoint by thread and namespace. Ids do not tell: they follow the
            clock, and a run moves between hosts.
        stateful: which call of a stateful subgraph has made which checkpoint.
        outputs: the records of finished tool calls, by the id of the call.
        subgraphs: by the namespace of their node, and by their number in it.
        tasks: the same for the calls of tasks, each with the id that LangGraph gave it.
        task_errors: what the calls of tasks have raised.
        progressed: the ids of the nodes and calls that have recorded anything but an error.
        failed: the ids of the nodes and calls that have failed. Being cancelled is no failure.
        optional: the calls and subgraphs whose caller has failed since. Any of them may have
            been made because of that failure.
        left_over: the calls and subgraphs on record that their nodes have to ask for again.
        before_reading: what to do before a namespace is next read, by it and by the `CALL`.
        errors: what nodes raised in this attempt, by the id of their task.
        has_shared_lanes: the newest checkpoint is of the earlier format, so the tool calls that
            follow it may have recorded steps in the lane of their node.
    """

    def __init__(self, serde: StrictSerializer) -> None:
        self.serde = serde
        self.memory = InMemorySaver(serde=serde)
        self.latest: dict[str, dict[str, str]] = {}
        self.stateful = StatefulCalls()
        self.outputs: dict[str, str] = {}
        self.subgraphs: dict[str, dict[int, Started]] = {}
        self.tasks: dict[str, dict[int, tuple[Started, str]]] = {}
        self.task_errors = TaskErrors()
        self.progressed: set[str] = set()
        self.failed: set[str] = set()
        self.optional: set[str] = set()
        self._noted: deque[list[Any] | str] = deque()
        """Calls, and the ids of what has failed, that are not kept yet."""
        self.before_reading: dict[tuple[str, str], Callable[[], Awaitable[None]]] = {}
        self.errors: dict[str, Exception] = {}
        self.has_shared_lanes = False
        _, self._journal = units.workflow()
        self.left_over = LeftOver(self._journal)
        self._lane = self._journal.branch.lane(LABEL)
        self._loop = asyncio.get_running_loop()
        self._lock = asyncio.Lock()
        while step := self._journal.recorded(self._lane.following, NOTE, LABEL):
            self._apply(decode_value(step.value))

    async def append(self, *change: Any, check: Callable[[], None] | None = None) -> None:
        """Records a change as a workflow step, and applies it to the in-memory checkpoints.

        `check` is called once all earlier changes are recorded, and may raise to stop the run
        first.

        Raises:
            Refused: The change is too large, or contains a secret or a type that is not allowed.
        """
        record = self.serde.dump(list(change))
        async with self._lock:
            await self._keep_noted()
            if check is not None:
                check()
            await self._keep(record)

    def note_task(self, node: str, number: int, started: Started, id: str) -> None:
        """Queues a `@task` call to be recorded before the next change, and so before its result."""
        self._noted.append([node, number, *started, id])

    def note_error(self, id: str, error: Exception) -> None:
        """Queues the failure of a call or its caller to be recorded, in order with the calls."""
        self.errors[id] = error
        self._noted.append(id)

    async def _keep_noted(self) -> None:
        noted = self._noted
        while noted:
            count = 1
            if isinstance(first := noted[0], str):
                await self._keep_failure(first)
            else:
                batch = (noted[index] for index in range(min(len(noted), TASKS_IN_A_RECORD)))
                calls = list(takewhile(lambda each: isinstance(each, list), batch))
                await self._keep(self.serde.dump(["tasks", calls]))
                count = len(calls)
            for _ in range(count):
                noted.popleft()

    async def _keep_failure(self, id: str) -> None:
        retried, is_call = self.task_errors.to_retry(id, self.errors), self.task_errors.is_call(id)
        cleanups = self.task_errors.cleanups(id, self.errors)
        details = decode_value(noted_error(self.errors[id]).value) if is_call else None
        await self._keep(self.serde.dump(["failed", id, details, retried, *cleanups]))

    async def _keep(self, record: str) -> None:
        noted = units.noted_plain(record)
        if noted.state != DONE:
            raise Refused(
                noted.error_kind, f"a checkpoint could not be saved: {noted.error_message}"
            )
        found = None
        while found != record:  # a write that was cancelled may have taken the place
            step = await self._journal.keep(self._lane.following, NOTE, LABEL, noted.body())
            found = decode_value(step.value)
            self._apply(found)

    def output_of(self, call: str) -> Any:
        """What a finished tool call returned."""
        return self.serde.load(self.outputs[call])[-1]

    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Starts a coroutine on the workflow's loop, from any thread."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def from_thread(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on the workflow's loop, for a node that is a plain function.

        Raises:
            Refused: this is a loop's thread.
        """
        if is_on_loop():
            work.close()
            raise blocking()
        return self.start(work).result()

    def _apply(self, record: str) -> None:
        match self.serde.load(record):
            case ["put", where, checkpoint, metadata, versions, *format]:
                self.memory.put({"configurable": where}, checkpoint, metadata, versions)
                thread = self.latest.setdefault(where["thread_id"], {})
                thread[where["checkpoint_ns"]] = checkpoint["id"]
                self.stateful.add(where["checkpoint_ns"], checkpoint["id"], metadata)
                if not where["checkpoint_ns"]:
                    self.has_shared_lanes = not format
            case ["writes", where, writes, task, path]:
                self.memory.put_writes({"configurable": where}, writes, task, path)
                channels = {channel for channel, _ in writes}
                if channels - {ERROR}:
                    self.progressed.add(task)
                if INTERRUPT in channels:
                    self.stateful.add_interrupt(task)
            case ["tool", call, _]:
                self.outputs[call] = record
            case ["subgraph", node, number, call, name, digest]:
                self.subgraphs.setdefault(node, {})[int(number)] = Started(call, name, digest)
                self.progressed.add(caller := id_of_node(node))
                self.task_errors.called(caller, f"{node}/{number}")
            case ["tasks", calls]:
                for node, number, *started, id in calls:
                    self.tasks.setdefault(node, {})[number] = (Started(*started), id)
                    self.progressed.add(caller := id_of_node(node))
                    self.task_errors.called(caller, id)
            case ["failed", id, details, retried, *cleanups]:
                self.task_errors.failed(id, details, retried)
                self.task_errors.after_retried.update(cleanups)
                self.optional.update(self.task_errors.calls_of(id))
                self.failed.add(id)
            case ["delete", thread_id]:
                self.memory.delete_thread(thread_id)
                self.latest.pop(thread_id, None)
            case _:
                raise Refused("InvalidStep", f"step {self._lane.following} is not a checkpoint")
        self._lane.count += 1


LOG: ContextVar[Log | None] = ContextVar("mesh_checkpoints", default=None)
"""The checkpoint log of the durable graph run that the current code belongs to."""


class MeshSaver(BaseCheckpointSaver[str]):
    """A LangGraph checkpointer that records checkpoints as steps of the running workflow.

    Compile a graph with ``checkpointer=MeshSaver()`` so that it resumes after a crash.

    Args:
        types: The classes that checkpoints may contain, besides those in the graph's schemas.
    """

    def __init__(self, *, types: Types = ()) -> None:
        self._types = tuple(types)
        super().__init__(serde=StrictSerializer(self._types))

    @contextmanager
    def opened(self, types: Types = ()) -> Iterator[Log]:
        """Connects this saver to the running workflow's checkpoint log for a ``with`` block.

        `run_graph` calls this. `types` are further classes that checkpoints may contain.
        """
        log = Log(StrictSerializer([*self._types, *types]))
        reset = LOG.set(log)
        try:
            yield log
        finally:
            LOG.reset(reset)

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """Returns the checkpoint whose id `config` gives, or None if there is no such checkpoint.

        Without an id, it returns the newest checkpoint of the current subgraph call, or else the
        newest one in the thread and namespace.
        """
        log, where = current_log(), _where(config)
        call = config["configurable"].get(CALL, "")
        if prepare := log.before_reading.pop((where["checkpoint_ns"], call), None):
            await prepare()
        if not where["checkpoint_id"]:
            thread = log.latest.get(where["thread_id"], {})
            own = log.stateful.checkpoint_of(config["configurable"])
            where["checkpoint_id"] = own or thread.get(where["checkpoint_ns"])
        return log.memory.get_tuple({"configurable": where})

    async def alist(
        self, config: RunnableConfig | None, **which: Any
    ) -> AsyncIterator[CheckpointTuple]:
        """Yields checkpoints, newest first. It takes ``filter``, ``before`` and ``limit``."""
        for each in tuple(current_log().memory.list(config, **which)):
            yield each

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        """Records a checkpoint as a workflow step, with the values of the channels that changed."""
        values, where = checkpoint["channel_values"], _where(config)
        changed = {name: values[name] for name in new_versions if name in values}
        noted: dict[str, Any] = {**get_checkpoint_metadata(config, metadata)}
        if call := config["configurable"].get(CALL):
            noted[CALLER] = call
        await current_log().append(
            "put", where, {**checkpoint, "channel_values": changed}, noted, new_versions, FORMAT
        )
        return {"configurable": {**where, "checkpoint_id": checkpoint["id"]}}

    async def aput_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        """Records a graph node's writes to its channels as a workflow step."""
        log = current_log()
        if isinstance(error := dict(writes).get(ERROR), Exception):
            log.errors[task_id] = error
        check = partial(log.left_over.check_writes, task_id)
        await log.append("writes", _where(config), list(writes), task_id, task_path, check=check)

    async def adelete_thread(self, thread_id: str) -> None:
        """Deletes the checkpoints of a LangGraph thread, so that reads no longer return them.

        The steps that recorded them stay in the workflow's history for as long as the run is kept.
        """
        await current_log().append("delete", thread_id)

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """Returns a checkpoint like `aget_tuple`, for a subgraph that a sync node invokes."""
        return current_log().from_thread(self.aget_tuple(config))

    def put(self, *args: Any, **kwargs: Any) -> RunnableConfig:
        """Records a checkpoint like `aput`, for a subgraph that a synchronous node invokes."""
        return current_log().from_thread(self.aput(*args, **kwargs))

    def put_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        """Records writes like `aput_writes`, for a subgraph that a synchronous node invokes."""
        current_log().from_thread(self.aput_writes(config, writes, task_id, task_path))

    def get_next_version(self, current: str | None, channel: None) -> str:
        """Returns the version after `current`, for a graph channel whose value has changed."""
        return current_log().memory.get_next_version(current, channel)


def is_on_loop() -> bool:
    """Whether this thread runs a loop, and so may not wait."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def blocking() -> Refused:
    """Returns the error for a synchronous call that would deadlock the event loop."""
    return Refused(
        "Blocking",
        "calling `invoke` or `stream` in a coroutine blocks the event loop that the call itself "
        "needs: use `ainvoke` or `astream`, or make the node a plain function",
    )


def current_log() -> Log:
    """Returns the checkpoint log of the durable graph run that the current code belongs to.

    Raises:
        Refused: The code is not inside such a run.
    """
    log = LOG.get()
    if log is None:
        raise Refused(
            "NoWorkflow",
            "a graph with a MeshSaver must run in a workflow, which stores its checkpoints: pass "
            "it to `agent.add`, or `await run_graph(graph, input)` in an `@agent.workflow`",
        )
    return log


def _where(config: RunnableConfig) -> dict[str, Any]:
    given = config["configurable"]
    return {
        "thread_id": given["thread_id"],
        "checkpoint_ns": given.get("checkpoint_ns", ""),
        "checkpoint_id": given.get("checkpoint_id"),
    }
