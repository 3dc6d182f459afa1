"""Connects one attempt at a graph's run with the thread in its actor's memory.

The records of the run's `Log` are stored in the thread as *notes*, each in the same step as the
checkpoint that it describes. So a later call can resume the run, just as a later attempt can.

An attempt does not replay the memory steps of earlier attempts. It reads the thread anew, in a lane
of its own, and checks that no other run has begun on the thread since.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from itertools import islice
from typing import Any, TypeVar
from uuid import uuid4

from mesh.agent import Cancelled, Refused
from mesh.agent.actors.memory import partial_answer_of
from mesh.agent.records.step_records import DONE, NOTE, RELEASE, Noted
from mesh.agent.workflow.step_positions import STEP, Branch
from mesh.integrations.durable import units
from mesh.integrations.durable.failures import error_of, noted_error
from mesh.integrations.langgraph.threads.actor_memory import OwnMemory
from mesh.integrations.langgraph.threads.thread_actors import ThreadActors, new_token, writer_lock
from mesh.integrations.langgraph.threads.thread_reader import Entry, Thread
from mesh.integrations.langgraph.threads.thread_writer import Put, PutWrites, ThreadWriter

T = TypeVar("T")
FAILURE = "failure on the thread"


class ThreadRun:
    """The thread of a run. `open` must be called before it is read or changed."""

    _writer: ThreadWriter

    def __init__(self, actors: ThreadActors, id: str, lane: Branch, *, has_gone_on: bool) -> None:
        """`has_gone_on` says whether an earlier attempt took a step after this run."""
        self.actors, self.id = actors, id
        self._ctx, self._step_runner = units.workflow()
        self._memory = OwnMemory(self._ctx)
        self._first_lane, self._lane = lane.lane("thread"), lane.lane(uuid4().hex)
        self._lock = asyncio.Lock()
        self._unfinished: set[asyncio.Task[Any]] = set()
        self._error: BaseException | None = None
        self._steps_seen = len(self._step_runner.history.steps)
        self._indexed: set[str] = set()
        self._failures, self._has_gone_on = lane.lane(FAILURE), has_gone_on

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Keeps other branches of the turn from changing the thread until all writes have ended.

        It also records the run's error. A handler that catches it may go on to change the thread,
        and running the graph again would then no longer lead to that error.
        """
        lock = writer_lock()
        await lock.acquire()
        try:
            await self._recall_failure()
            yield
        except Exception as error:
            is_stopped = self._step_runner.scheduler.error is not None or isinstance(
                error, Cancelled
            )
            if not (self._has_gone_on or is_stopped):
                await self._note(noted_error(error))
            raise
        finally:
            if self._unfinished:
                ended = asyncio.gather(*self._unfinished, return_exceptions=True)
                ended.add_done_callback(lambda _: lock.release())
            else:
                lock.release()

    async def open(
        self, first_notes: Callable[[Thread], Awaitable[Sequence[bytes]]], *, resumes: bool
    ) -> list[bytes]:
        """Begins the run unless an earlier attempt has, and returns its notes so far.

        Raises:
            Refused: Another run has used the thread since this one began.
        """
        with self._step_runner.in_lane(lambda: self._first_lane):
            token = await new_token(self._ctx)
        with self._step_runner.in_lane(lambda: self._lane):
            thread = await Thread.open(self._memory)
            self._writer = ThreadWriter(self._memory, thread, token)
            if thread.root.run != token:
                step = self._step_runner.history.steps.get(self._first_lane.following)
                if step is not None and step.state == DONE:
                    raise self._changed()
                notes = await first_notes(thread)
                with self._step_runner.in_lane(lambda: self._first_lane):
                    await self._writer.begin_run(notes, resumes=resumes)
            return await thread.notes(thread.root.first_note)

    async def read(self, reader: Callable[[Thread], Awaitable[T]]) -> T:
        """Returns what `reader` finds in the thread."""
        reset = STEP.set("")  # A subgraph may run in a function that is a step.
        try:
            async with self._lock:
                if self._error is not None:
                    raise self._error
                with self._step_runner.in_lane(lambda: self._lane):
                    return await reader(self._writer.thread)
        finally:
            STEP.reset(reset)

    async def write(self, note: bytes, change: Put | PutWrites | None) -> None:
        """Stores a note and a change atomically. Once that has failed, so does any later use."""

        async def write(thread: Thread) -> None:
            try:
                if self._has_released() and (await Thread.open(self._memory)).root != thread.root:
                    raise self._changed()
                if isinstance(change, Put):
                    thread.entries.setdefault(change.outline[:2], Entry())  # Its id is new.
                    if change.outline.run_id not in self._indexed:
                        self._indexed.add(change.outline.run_id)
                        await self.actors.index(change.outline.run_id)
                await self._writer.apply(change, [note])
            except BaseException as error:
                self._error = error
                raise

        await self.read(write)

    def takes_input(self, checkpoint: str) -> None:
        """Deletes the `stopped_answers` together with a checkpoint whose state has the input."""
        if (answer := partial_answer_of(self._ctx.memory)) is None:
            return
        if answer.handed_over or answer.message:
            name = self._writer.thread.name("checkpoint", "", checkpoint)
            self._memory.delete_with(name, answer.name)
        answer.handed_over = None

    async def to_the_end(self, work: Coroutine[Any, Any, None]) -> None:
        """Finishes a write even if LangGraph cancels it, so that its outcome is known."""
        self._unfinished.add(task := asyncio.create_task(work))
        task.add_done_callback(self._unfinished.discard)
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        await asyncio.shield(task)

    async def _recall_failure(self) -> None:
        """Raises the error of an earlier attempt if the handler acted on it, or notes a retry."""
        last = None
        while step := self._step_runner.recorded(self._failures.following, NOTE, FAILURE):
            last, self._failures.count = step, self._failures.count + 1
        if last is None or last.state == DONE:
            return
        if self._has_gone_on:
            await self._step_runner.answered(last.place)
            raise error_of(last)
        await self._note(units.noted_plain(None))

    async def _note(self, noted: Noted) -> None:
        await self._step_runner.keep(self._failures.following, FAILURE, noted)
        self._failures.count += 1

    def _has_released(self) -> bool:
        """Whether the turn has released its actor's key since this was last asked."""
        steps = self._step_runner.history.steps
        new, self._steps_seen = len(steps) - self._steps_seen, len(steps)
        return any(each.kind == RELEASE for each in islice(reversed(steps.values()), new))

    def _changed(self) -> Refused:
        return Refused(
            "ThreadChanged",
            f"this run cannot go on, because another call has changed the thread {self.id!r} since "
            "it began: send its message again in a new call",
        )
