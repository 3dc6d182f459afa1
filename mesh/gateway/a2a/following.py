"""Follows a task's output and status, and reports their changes as A2A events.

The task's end and its parts arrive at once. Its questions are found by polling. Nothing is read
ahead of the caller, so a slow caller makes no buffer grow.

A caller that applies all events has the artifact that ``GetTask`` would return, apart from empty
texts. A2A cannot take back single parts, so after a rewind the whole artifact is replaced.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from itertools import groupby
from typing import Any

import msgspec
from a2a.types import Artifact, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent

from mesh.gateway.a2a.tasks import Snapshot, Tasks
from mesh.gateway.problems import WORTH_A_RETRY, as_refusal, problem_of
from mesh.local.errors import MeshError
from mesh.local.requests.resumed_streams import ResumingReader, Rewind, StreamEvent
from mesh.local.requests.streams import PARTS, Cursor

FIRST_POLL_S, LAST_POLL_S = 0.02, 1.0
"""The pause between two polls doubles from the first to the last while the status is unchanged."""
REST_FACTOR, REST_LIMIT_S = 20, 10.0
"""The pause is at least this multiple of a poll's duration, so that a busy peer is asked less."""
OUTAGE_LIMIT_S = 60.0
"""How long a task is still followed while the mesh cannot say how it is."""
SHORT_PAGE_PARTS, SHORT_PAGE_BYTES = 1024, 256 * 1024
"""A page of parts that is below both was not cut off by the peer, so it ends with the newest."""

Update = TaskArtifactUpdateEvent | TaskStatusUpdateEvent


class Follower:
    """Follows one task for one request.

    Attributes:
        task: The latest snapshot.
        values: The parts of the task's stream so far, or its result as the only item.
    """

    def __init__(self, tasks: Tasks, task: Snapshot) -> None:
        self.task = task
        self.values: list[Any] = []
        self._tasks = tasks
        self._reader = ResumingReader(task.id, None, 0)
        self._reported = 0
        self._is_rewound = False

    async def current(self, history_length: int | None, *, joins_texts: bool = False) -> Task:
        """Return the task of the latest snapshot, with its artifact and its history.

        Only a request's last call may join texts, because later parts would not fit to them.
        """
        await self.catch_up()
        if joins_texts:
            self.values = with_texts_joined(self.values)
        history = await self._tasks.history(self.task, history_length)
        return self.task.task(await self.artifacts(), history)

    async def artifacts(self) -> list[Artifact]:
        """Return the artifact with the values so far, if there are any."""
        return [await self._tasks.artifacts.add(self.values)] if self.values else []

    async def wait(self) -> None:
        """Wait until the task ends or requires input."""
        async for _ in self.updates(until_question=True, live=False):
            pass

    async def catch_up(self) -> None:
        """Read all that the task had produced when its snapshot was taken."""
        client, task = self._tasks.client, self.task
        if task.row["state"] == "done":
            handle = client.handle(task.id)
            try:
                result = await handle.result()
            finally:
                handle.give_up()
            if result is not None:
                for events in self._reader.last_pages(result if task.is_stream else [result]):
                    self._apply(events)
                    await asyncio.sleep(0)
        elif task.is_stream and task.has_started and not task.has_ended:
            # A request for parts after the last one would wait, so this starts from the first.
            cursor = Cursor(task.id, None)
            while page := await client.ask(PARTS, cursor.wanted):
                cursor.advance(page)
                self._apply(self._reader.take(page))
                size = len(msgspec.msgpack.encode(page["parts"]))
                if len(page["parts"]) < SHORT_PAGE_PARTS and size < SHORT_PAGE_BYTES:
                    break

    async def updates(self, *, until_question: bool, live: bool = True) -> AsyncGenerator[Update]:
        """Yield what changes from now on, until the task ends.

        Args:
            until_question: Whether to stop as well when the task requires input.
            live: Whether to follow the artifact too.
        """
        self._reported, self._is_rewound = len(self.values), False
        handle = self._tasks.client.handle(self.task.id)
        ending = asyncio.ensure_future(handle.outcome())
        waits: set[asyncio.Future[Any]] = {ending}
        reading = None
        pause = LAST_POLL_S if self.task.question else FIRST_POLL_S
        due = time.monotonic() + pause
        try:
            while not (self.task.has_ended or (until_question and self.task.question)):
                if live and self.task.is_stream and reading is None:
                    waits.add(reading := asyncio.ensure_future(self._next_page()))
                done = await _first_of(waits, due - time.monotonic())
                waits -= done
                if reading is not None and reading in done:
                    self._apply(self._reader.take(reading.result()))
                    reading = None
                    if chunk := await self._chunk():
                        yield chunk
                if ending not in done and time.monotonic() < due:
                    continue
                before, begun = self.task.status(), time.monotonic()
                await _through_outage(self._poll)
                status = self.task.status()
                is_same = (status.state, status.message) == (before.state, before.message)
                pause = min(2 * pause, LAST_POLL_S) if is_same else FIRST_POLL_S
                now = time.monotonic()
                due = now + max(pause, min(REST_FACTOR * (now - begun), REST_LIMIT_S))
                if is_same:
                    continue
                if live and self.task.is_at_rest:
                    if reading is not None:  # Its page could be older than what is read now.
                        waits.remove(reading)
                        reading.cancel()
                        reading = None
                    await _through_outage(self.catch_up)
                    if chunk := await self._chunk():
                        yield chunk
                yield TaskStatusUpdateEvent(
                    task_id=self.task.id, context_id=self.task.context, status=status
                )
        finally:
            for future in (ending, reading):
                if future is not None and not future.cancel() and not future.cancelled():
                    future.exception()  # A poll reports the same failure.
            handle.give_up()

    async def _poll(self) -> None:
        self.task = await self._tasks.read(self.task.id, self.task)

    async def _next_page(self) -> Any:
        try:
            return await self._tasks.client.ask(PARTS, self._reader.wanted)
        except (MeshError, TimeoutError):
            await asyncio.sleep(LAST_POLL_S)  # The polls decide whether to give up.
            return None

    def _apply(self, events: list[StreamEvent]) -> None:
        for event in events:
            if isinstance(event, Rewind):
                del self.values[event.number :]
                self._is_rewound |= event.number < self._reported
            else:
                self.values.append(event.value)

    async def _chunk(self) -> TaskArtifactUpdateEvent | None:
        """Return the event that brings the caller's artifact up to date, if it needs one."""
        is_last = self.task.row["state"] == "done" and bool(self.values)
        if not (is_last or self._is_rewound or len(self.values) > self._reported):
            return None
        first = 0 if self._is_rewound else self._reported
        self._reported, self._is_rewound = len(self.values), False
        return TaskArtifactUpdateEvent(
            task_id=self.task.id,
            context_id=self.task.context,
            artifact=await self._tasks.artifacts.add(self.values[first:]),
            append=first > 0,
            last_chunk=is_last,
        )


def with_texts_joined(values: list[Any]) -> list[Any]:
    """Make one text of neighbouring ones, because clients show each part separately."""
    joined: list[Any] = []
    for kind, group in groupby(values, type):
        alike = list(group)
        joined += ["".join(alike)] if kind is str else alike
    return joined


async def _through_outage(read: Callable[[], Awaitable[None]]) -> None:
    until = time.monotonic() + OUTAGE_LIMIT_S
    while True:
        try:
            return await read()
        except (MeshError, TimeoutError) as error:
            status = problem_of(as_refusal(error, may_have_acted=False))["status"]
            if status not in WORTH_A_RETRY or time.monotonic() > until:
                raise
        await asyncio.sleep(LAST_POLL_S)


async def _first_of(futures: set[asyncio.Future[Any]], seconds: float) -> set[asyncio.Future[Any]]:
    if not futures:
        await asyncio.sleep(seconds)
        return set()
    done, _ = await asyncio.wait(futures, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    return done
