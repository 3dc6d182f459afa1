"""The steps of a call to an A2A agent: send a message, find its task, watch it, and cancel it.

Each step is a plain function with an event loop of its own, so that it works under asyncio, trio
and `LocalMesh`. The steps' names, arguments and results are stored in histories.
"""

import asyncio
import contextvars
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, TypeVar, cast

import msgspec
from a2a import types
from a2a.client import Client, ClientConfig, ClientFactory

from mesh.agent import Context
from mesh.agent.context.steps import step_runner_of
from mesh.agent.outcome import NoRetry, RetryAfter
from mesh.integrations.a2a import values
from mesh.integrations.a2a.card import TRANSPORTS
from mesh.integrations.a2a.endpoint import Endpoint
from mesh.integrations.a2a.errors import Invalid, NoSuchTask, NotDelivered, OverLimit, RequestFailed
from mesh.integrations.a2a.values import ENDED, WORKING, Question, Snapshot, snapshot_of
from mesh.local.ipc.codec import encode_value
from mesh.local.options import Backoff

T = TypeVar("T")

BACKOFF = Backoff(first=1, growth=2, most=600)
REQUEST_S = 30.0
WATCH_S = 60.0
QUIET_S = 5.0
"""A subscription is closed after `WATCH_S`, or when it has been silent for `QUIET_S`."""
SUBSCRIPTIONS_LIMIT = 24
"""Each subscription occupies a thread. Further tasks of this process are only polled."""
PAGE_SIZE, PAGES_LIMIT = 50, 20
HISTORY_LENGTH = 1000
"""How many messages of a task a search asks for. Some servers send none unless they are asked."""
STOP_CHECK_S = 0.2
_subscriptions = threading.BoundedSemaphore(SUBSCRIPTIONS_LIMIT)


@dataclass(eq=False)
class RemoteSkill:
    """A skill of a remote agent, and the options of `add_skills` for calling it."""

    endpoint: Endpoint
    card: types.AgentCard
    id: str
    is_idempotent: bool
    who: str
    poll_s: float
    send_s: float


class Outgoing(msgspec.Struct, frozen=True, omit_defaults=True):
    """A message to send. An answer names its `task` and the `question` that it answers."""

    id: str
    parts: list[Any]
    context: str = ""
    task: str = ""
    question: Question | None = None


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of a step: what it saw, or else why it saw nothing.

    Attributes:
        fault: ``final`` if trying again cannot help, and ``unknown`` for any other failure.
        count: The number of parts so far. They are not recorded while the task is working.
        wait_s: How long the agent asked to wait before the next request.
    """

    seen: Snapshot | None = None
    fault: Literal["", "final", "unknown"] = ""
    reason: str = ""
    count: int = 0
    wait_s: float = 0


class Exchanges:
    """The requests of one attempt, and the stream of the parts that they have seen."""

    def __init__(self, ctx: Context, remote: RemoteSkill) -> None:
        step_runner = step_runner_of(ctx)
        assert step_runner is not None, "the skill is a workflow"
        self.step_runner = step_runner
        self._ctx = ctx
        self._remote = remote
        self._stream = ctx._begin_stream()  # noqa: SLF001

    def send_message(self, outgoing: Outgoing) -> Reply:
        """Sends a message once. It raises only if the message has certainly not been delivered."""
        try:
            if outgoing.task and not (seen := self._before_answer(outgoing)).asks(
                outgoing.question
            ):
                return _recordable(seen)
            return _recordable(self._run(partial(self._send, outgoing), self._remote.send_s))
        except NotDelivered as error:
            if error.wait_s > BACKOFF.first:  # Shorter pauses would use up the retries too soon.
                raise RetryAfter(error.wait_s, str(error)) from None
            raise
        except RequestFailed as error:
            return _failure(error, is_final=isinstance(error, Invalid))

    def find_task(self, outgoing: Outgoing) -> Reply:
        """Looks for the task that has received a message. Finding none proves nothing."""
        try:
            seen = self._run(partial(_find, outgoing))
        except RequestFailed as error:
            return _failure(error, is_final=isinstance(error, Invalid | OverLimit))
        return Reply(reason="no task has it in its history") if seen is None else _recordable(seen)

    def watch_task(self, task: str, answered: Question | None, count: int) -> Reply:
        """Reads a task, and streams its parts for a while unless it still has `count` of them."""
        try:
            seen = self._read(task)
            is_active = seen.state == WORKING and len(seen.parts) != count
            if is_active and self._subscribe(task):
                seen = self._read(task)
        except RequestFailed as error:
            return _failure(error, is_final=isinstance(error, NoSuchTask | OverLimit))
        self.show(seen.parts)
        if seen.asks(answered):  # The agent has not got to the answer yet.
            return Reply(Snapshot(question=answered), count=count)
        return _recordable(seen)

    def is_still_asked(self, task: str, question: Question | None) -> bool:
        """Returns False once a task is known to have stopped waiting for an answer."""
        try:
            return self._read(task).asks(question)
        except RequestFailed as error:
            return not isinstance(error, NoSuchTask)

    def cancel_task(self, task: str) -> None:
        """Cancels a task. It raises if the task may still be running."""
        request = types.CancelTaskRequest(id=task)
        try:
            self._run(lambda client: client.cancel_task(request))
        except NoSuchTask:
            return
        except Invalid as error:
            state = self._run(partial(_get, task)).state
            if state not in ENDED:
                raise NoRetry(f"the agent refuses to cancel its task {task}: {error}") from None
            self._ctx.log(f"the remote task {task} had already ended as {state}", "warning")

    def cancel_message(self, outgoing: Outgoing) -> None:
        """Cancels the task of a message whose reply was never recorded, if it can be found."""
        with suppress(Invalid, OverLimit):
            if seen := self._run(partial(_find, outgoing)):
                self.cancel_task(seen.task)
                return
        text = (
            f"found no remote task to cancel: if the message {outgoing.id} arrived, it may run on"
        )
        self._ctx.log(text, "warning")

    def show(self, parts: list[Any]) -> None:
        """Streams those of the parts that are new. If earlier ones differ, the stream restarts."""
        encoded = list(map(encode_value, parts))
        if any(old != new for old, new in zip(self._stream.parts, encoded, strict=False)):
            self._stream.restart()
        for part in encoded[len(self._stream.parts) :]:
            self._stream.add(part)

    def _read(self, task: str) -> Snapshot:
        """Reads a task, and shows its status, or why it cannot be read, as the call's progress."""
        try:
            seen = self._run(partial(_get, task))
        except RequestFailed as error:
            agent = self._remote.endpoint.name
            self._ctx.progress(0, f"cannot read its task at the A2A agent {agent}: {error}")
            raise
        self._ctx.progress(0, seen.text if seen.state == WORKING else "")
        return seen

    def _before_answer(self, outgoing: Outgoing) -> Snapshot:
        """Reads the task again, because A2A gives an answer to whichever question is open."""
        try:
            return self._read(outgoing.task)
        except (NoSuchTask, OverLimit) as error:
            raise Invalid(str(error)) from None
        except RequestFailed as error:
            raise NotDelivered(str(error), error.wait_s) from None

    async def _send(self, outgoing: Outgoing, client: Client) -> Snapshot:
        message = types.Message(
            message_id=outgoing.id,
            context_id=outgoing.context,
            task_id=outgoing.task,
            role=types.Role.ROLE_USER,
            parts=map(values.part_of, outgoing.parts),
            metadata={"skill": self._remote.id},
        )
        if outgoing.question and outgoing.question.id:
            message.metadata["question"] = outgoing.question.id
        how = types.SendMessageConfiguration(return_immediately=True, history_length=0)
        request = types.SendMessageRequest(message=message, configuration=how)
        (reply,) = [each async for each in client.send_message(request)]
        if reply.HasField("message"):
            return snapshot_of(reply.message)
        try:
            return snapshot_of(reply.task)
        except OverLimit:  # The message has arrived all the same, so its task must be recorded.
            return snapshot_of(types.Task(id=reply.task.id, context_id=reply.task.context_id))

    def _subscribe(self, task: str) -> bool:
        if not (self._remote.card.capabilities.streaming and _subscriptions.acquire(False)):
            return False
        try:
            # Events are only a preview. However they end, the task is read again afterwards.
            with suppress(RequestFailed):
                self._run(partial(self._relay, task), WATCH_S, is_stream=True)
        finally:
            _subscriptions.release()
        return True

    async def _relay(self, task: str, client: Client) -> None:
        """Streams chunks for as long as each of them belongs at the end of the result."""
        events = client.subscribe(types.SubscribeToTaskRequest(id=task))
        artifacts: dict[str, None] = {}
        has_skipped = False
        async with aclosing(cast(AsyncGenerator[types.StreamResponse], events)):
            while event := await asyncio.wait_for(anext(events, None), QUIET_S):
                if event.HasField("artifact_update"):
                    chunk = event.artifact_update
                    name, last = chunk.artifact.artifact_id, next(reversed(artifacts), None)
                    if has_skipped or (name in artifacts and not (chunk.append and name == last)):
                        return
                    artifacts[name] = None
                    room = values.OUTPUT_LIMIT - self._stream.size
                    parts = values.values_of(chunk.artifact.parts, room)
                    # Only the task itself shows whether this is a part, or just marks the end.
                    has_skipped = chunk.last_chunk and parts == [""]
                    for part in () if has_skipped else parts:
                        self._stream.add(encode_value(part))
                    continue
                status = event.status_update.status
                if event.HasField("task"):
                    status = event.task.status
                    artifacts = dict.fromkeys(each.artifact_id for each in event.task.artifacts)
                    self.show(snapshot_of(event.task).parts)
                if status.state in values.STATES:
                    return
                if text := values.text_in(status.message):
                    self._ctx.progress(0, text)

    def _run(
        self,
        use: Callable[[Client], Awaitable[T]],
        seconds: float = REQUEST_S,
        *,
        is_stream: bool = False,
    ) -> T:
        async def request() -> T:
            async with self._remote.endpoint.opened(seconds, self._ctx.traceparent) as http:
                bindings = list(TRANSPORTS)
                config = ClientConfig(
                    streaming=is_stream, httpx_client=http, supported_protocol_bindings=bindings
                )
                return await use(ClientFactory(config).create(self._remote.card))

        async def until_stopped() -> T:
            running = asyncio.create_task(request())
            while not (await asyncio.wait([running], timeout=STOP_CHECK_S))[0]:
                # A run that is being cancelled still wants the reply that names its remote task.
                if self._ctx.cancelled or (
                    is_stream and not self.step_runner.scheduler.starts_work
                ):
                    raise RequestFailed("the attempt was stopped")
            return running.result()

        # The worker's context variables may name another event loop library.
        return contextvars.Context().run(asyncio.run, until_stopped())


async def _get(task: str, client: Client) -> Snapshot:
    seen = snapshot_of(await client.get_task(types.GetTaskRequest(id=task, history_length=0)))
    if seen.task != task:
        raise RequestFailed(
            "the remote agent answered with another task than the one that was requested"
        )
    return seen


async def _find(outgoing: Outgoing, client: Client) -> Snapshot | None:
    def has_message(task: types.Task) -> bool:
        return any(message.message_id == outgoing.id for message in task.history)

    if outgoing.task:
        task = await client.get_task(
            types.GetTaskRequest(id=outgoing.task, history_length=HISTORY_LENGTH)
        )
        seen = snapshot_of(task)
        return seen if has_message(task) or not seen.asks(outgoing.question) else None
    request = types.ListTasksRequest(
        context_id=outgoing.context, page_size=PAGE_SIZE, history_length=HISTORY_LENGTH
    )
    for _ in range(PAGES_LIMIT):
        page = await client.list_tasks(request)
        for task in filter(has_message, page.tasks):
            return snapshot_of(types.Task(id=task.id, context_id=task.context_id))
        if not page.next_page_token:
            break
        request.page_token = page.next_page_token
    return None


def _recordable(seen: Snapshot) -> Reply:
    kept = Snapshot(seen.task, seen.context) if seen.state == WORKING else seen
    return Reply(kept, count=len(seen.parts))


def _failure(error: RequestFailed, *, is_final: bool) -> Reply:
    return Reply(fault="final" if is_final else "unknown", reason=str(error), wait_s=error.wait_s)
